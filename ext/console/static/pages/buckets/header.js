// What all pages of a bucket begin with: its name, its tabs, and a warning if it is public.

import { h } from "../../lib/dom.js";
import { href } from "../../lib/router.js";
import { banner, pageHeader, tabs } from "../../ui/layout.js";
import { isPublic } from "./configuration.js";

/** Returns the elements. `current` is "objects", or the last segment of another tab's path. */
export async function bucketHeader(bucket, current, signal) {
  const tab = (name, label) => ({
    label,
    href: href(name === "objects" ? `/objects/${bucket}` : `/buckets/${bucket}/${name}`),
    isCurrent: name === current,
  });
  const review = h("a", { href: tab("permissions").href }, "Review its permissions.");
  return [
    pageHeader({ title: bucket, crumbs: [{ label: "Buckets", href: href("/buckets") }] }),
    tabs("Bucket", [
      tab("objects", "Objects"),
      tab("snapshots", "Snapshots"),
      tab("usage", "Usage"),
      tab("permissions", "Permissions"),
      tab("lifecycle", "Lifecycle"),
      tab("events", "Events"),
      tab("replication", "Replication"),
      tab("settings", "Settings"),
    ]),
    (await isPublic(bucket, signal)) &&
      banner(
        "warning",
        h(
          "p",
          h("strong", "This bucket is public. "),
          "Anyone who reaches the S3 port can use some of it without credentials. ",
          current !== "permissions" && review,
        ),
      ),
  ];
}
