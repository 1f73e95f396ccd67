// The other S3 servers that the cluster writes to, and the tiers on them.

import { api } from "../../lib/api.js";
import { pageHeader } from "../../ui/layout.js";
import { remotesCard } from "./remotes.js";
import { tiersCard } from "./tiers.js";

/** Renders the page. */
export async function render({ signal }) {
  const remotes = await api.get("/remotes", {}, { signal });
  return [
    pageHeader({
      title: "Remotes and tiers",
      description: "Buckets replicate to other S3 servers, or move their cold data there.",
    }),
    remotesCard(remotes),
    await tiersCard(remotes, signal),
  ];
}
