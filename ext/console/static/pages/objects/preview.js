// Shows the content of an object without running it: media in the browser's own players, and text,
// including HTML and SVG, as text.

import { h } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { s3, s3Url } from "../../lib/s3.js";
import { emptyState } from "../../ui/states.js";

const MAX_TEXT_BYTES = 64 * 1024;
const MAX_IMAGE_BYTES = 50 * 1024 ** 2;
// The server serves no other types; see s3/browsers/inert.py.
const MEDIA_TYPES = new Map(
  Object.entries({
    avif: "image/avif",
    bmp: "image/bmp",
    gif: "image/gif",
    jpeg: "image/jpeg",
    jpg: "image/jpeg",
    png: "image/png",
    webp: "image/webp",
    flac: "audio/flac",
    m4a: "audio/mp4",
    mp3: "audio/mpeg",
    ogg: "audio/ogg",
    wav: "audio/wav",
    mp4: "video/mp4",
    ogv: "video/ogg",
    webm: "video/webm",
  }),
);

/** Returns the name of the icon for an object. */
export function iconFor(key) {
  const kind = mediaType(key)?.split("/")[0];
  return { image: "image", audio: "play", video: "play" }[kind] ?? "file";
}

/** Returns the preview of an object of this `size` and stored `type`. */
export async function preview({ bucket, key, size, type, etag }, signal) {
  if (!size) return noPreview("This object is empty");
  const media = [...MEDIA_TYPES.values()].includes(type) ? type : mediaType(key);
  if (!media) return textPreview({ bucket, key, size }, signal);
  const kind = media.split("/")[0];
  if (kind === "image" && size > MAX_IMAGE_BYTES)
    return noPreview("This image is too large to show");
  // The ETag keeps the browser from showing the image that it has for an earlier version.
  const src = s3Url({ bucket, key, query: { preview: media, etag } });
  const onerror = () => frame.replaceWith(noPreview("The browser cannot show this content"));
  const frame = h(
    "div.preview",
    kind === "image"
      ? h("img", { src, alt: "Preview of the object", onerror })
      : h(kind, { src, controls: true, preload: "metadata", onerror }),
  );
  return frame;
}

function mediaType(key) {
  return MEDIA_TYPES.get(/\.(\w+)$/.exec(key)?.[1].toLowerCase());
}

async function textPreview({ bucket, key, size }, signal) {
  const headers = { Range: `bytes=0-${MAX_TEXT_BYTES - 1}` };
  const { text } = await s3("GET", { bucket, key, headers, signal });
  // The range may end within a character.
  if (/[\0\ufffd]/.test(text.replace(/\ufffd$/, ""))) return noPreview("This type has no preview");
  return [
    h("pre.preview", { tabindex: 0, role: "group", "aria-label": "Preview of the object" }, text),
    size > MAX_TEXT_BYTES && h("p.hint", `These are the first ${formatBytes(MAX_TEXT_BYTES)}.`),
  ];
}

function noPreview(title) {
  return h("div.preview", emptyState({ icon: "file", title }));
}
