// Decides where the entries of a copy or a move go, and refuses a choice that could lose an object.

import { ApiError } from "../../lib/api.js";
import { baseName, keyLabel, parentOf, requireNoDots } from "./names.js";

/** Returns the prefix of the deepest directory that holds all entries. */
export function commonParent(entries) {
  let prefix = parentOf(entries[0]);
  while (!entries.every((entry) => parentOf(entry).startsWith(prefix))) {
    prefix = parentOf({ key: prefix, isDirectory: true });
  }
  return prefix;
}

/**
 * Returns the bucket `destination` for the values of the form, and as `planned` the entries, each with
 * its new key or prefix `to`.
 */
export function plan(bucket, entries, values) {
  const prefix = commonParent(entries);
  const typed = values.prefix ?? prefix;
  const directory = typed === prefix ? prefix : typed.replace(/^\/+/, "").replace(/[^/]$/, "$&/");
  const planned = entries.map((entry) => {
    const path = values.keepsPaths ? parentOf(entry).slice(prefix.length) : "";
    const name = values.name ?? baseName(entry.key);
    return { ...entry, to: directory + path + name + (entry.isDirectory ? "/" : "") };
  });
  return { destination: values.bucket?.trim() ?? bucket, planned };
}

/** Returns the objects that the planned entries stand for, each with its new key `to`. */
export function withNewKeys(objects, planned) {
  return objects.map((object) => {
    const { key, to } = planned.find((entry) => covers(entry, entry.key, object.key));
    return { ...object, to: to + object.key.slice(key.length) };
  });
}

/** Throws an ApiError for a mistake in the form. What was not edited may be as odd as S3 allows. */
export function requireTypedWell(entries, values) {
  if (values.name?.includes("/")) throw new ApiError(400, "A name cannot contain a slash.");
  if (values.name !== baseName(entries[0].key)) requireNoDots(values.name ?? "");
  if (values.prefix !== commonParent(entries)) requireNoDots(values.prefix ?? "");
}

/** Throws an ApiError if two planned entries have one destination. */
export function requireDistinct(planned) {
  for (const [to, sources] of Map.groupBy(planned, (entry) => entry.to)) {
    if (sources.length === 1) continue;
    const [one, other] = sources.map(({ key }) => keyLabel(key));
    const advice = "Choose “Keep the directories in their paths”, or select only one of them.";
    throw new ApiError(400, `Both ${one} and ${other} would become ${keyLabel(to)}. ${advice}`);
  }
}

/** Throws if a destination is also a source, since an object could then replace an uncopied one. */
export function requireDisjoint(planned) {
  for (const target of planned) {
    const { to } = target;
    for (const source of planned) {
      if (to === source.key) {
        throw new ApiError(
          400,
          `Choose another name or another place for ${keyLabel(target.key)}.`,
        );
      }
      if (covers(source, source.key, to) || covers(target, to, source.key)) {
        const [one, other] = [to, source.key].map(keyLabel);
        throw new ApiError(400, `The destination ${one} overlaps the source ${other}.`);
      }
    }
  }
}

function covers({ isDirectory }, outer, inner) {
  return isDirectory ? inner.startsWith(outer) : inner === outer;
}
