// The client of the S3 API, which the admin listener serves with the permissions of the session.
//
// The bucket and the key travel in the query, because a browser would resolve `..` in a path. It
// uses XMLHttpRequest, because `fetch` cannot report the progress of an upload.

import { ApiError, apiUrl, CSRF_HEADERS, failure } from "./api.js";
import { sentence } from "./format.js";

const ENTITIES = { amp: "&", lt: "<", gt: ">", quot: '"', apos: "'" };
const MESSAGES = {
  AccessDenied: "Access is denied. Your policies, the bucket's policy or a lock do not allow this.",
  NoSuchBucket: "This bucket does not exist.",
  ServiceUnavailable: "Too many drives or nodes are unavailable. Try again in a moment.",
};
const CRC_TABLE = Uint32Array.from({ length: 256 }, (_, value) => {
  for (let bit = 0; bit < 8; bit++) value = (value >>> 1) ^ (value & 1 ? 0xedb88320 : 0);
  return value;
});

/** Returns the URL of an S3 request. An administrator acts as the account that owns the bucket. */
export function s3Url({ bucket, key, query, account = "*" }) {
  return apiUrl("/s3", { bucket, key, account, ...query });
}

/**
 * Sends a request. `body` is a Blob, a string, or a result of `xml`. `onProgress` gets the number of
 * bytes that have been sent.
 *
 * Resolves to the `headers`, by their names in lower case, the `text`, and the root element `xml`.
 * Throws the reason of `signal`, or an ApiError that has S3's error `code`.
 */
export async function s3(method, { headers, body, signal, onProgress, ...address }) {
  signal?.throwIfAborted();
  const request = new XMLHttpRequest();
  request.open(method, s3Url(address));
  const bytes = body == null || body instanceof Blob ? null : new TextEncoder().encode(body);
  const checksum = bytes && { "x-amz-checksum-crc32": crc32(bytes) };
  // The checksum headers of a completion would describe the object, and not the document.
  const isCompletion = method === "POST" && address.query?.uploadId;
  const all = { ...CSRF_HEADERS, ...(!isCompletion && checksum), ...headers };
  for (const [name, value] of Object.entries(all)) request.setRequestHeader(name, value);
  if (onProgress) request.upload.onprogress = ({ loaded }) => onProgress(loaded);
  const abort = () => request.abort();
  signal?.addEventListener("abort", abort);
  await new Promise((resolve) => {
    request.onloadend = resolve;
    request.send(bytes ?? body);
  });
  signal?.removeEventListener("abort", abort);
  signal?.throwIfAborted();
  if (request.status < 200 || request.status >= 300) throw errorOf(request);
  const lines = request.getAllResponseHeaders().matchAll(/^([^:\s]+): ?([^\r\n]*)/gm);
  return {
    headers: Object.fromEntries([...lines].map(([, name, value]) => [name, value])),
    text: request.responseText,
    // Parsing a body that is not XML would violate the CSP, since browsers style their error report.
    get xml() {
      return request.responseXML?.documentElement;
    },
  };
}

/**
 * Returns an XML element for a request, as in `xml("Tag", xml("Key", name))`. Text is escaped. An
 * element whose content is all null, undefined or false is left out, and so is its parent if it has
 * no other content. An Element of a response is copied as it is.
 */
export function xml(name, ...content) {
  const present = content.flat().filter((part) => part != null && part !== false);
  if (content.length && !present.length && !Array.isArray(content[0])) return null;
  return new Markup(`<${name}>${present.map(serialize).join("")}</${name}>`);
}

/** Returns the child elements that have one of these names. A missing parent has none. */
export function children(parent, ...names) {
  return [...(parent?.children ?? [])].filter((child) => names.includes(child.localName));
}

/** Returns the text of the first element at a path of names below `parent`, or null. */
export function textOf(parent, ...path) {
  return path.reduce((node, name) => children(node, name)[0], parent)?.textContent ?? null;
}

/** Adds to the message of a denial the id by which an administrator finds its cause, if there is one. */
export function withRequestId(message, requestId) {
  return requestId ? `${sentence(message)} The request id is ${requestId}.` : message;
}

class Markup {
  constructor(text) {
    this.toString = () => text;
  }
}

function serialize(part) {
  if (part instanceof Markup) return `${part}`;
  if (part instanceof Element) {
    const content = part.children.length ? [...part.children] : [part.textContent];
    return `${xml(part.localName, content)}`;
  }
  return `${part}`.replace(/[&<>\r]/g, (character) => `&#${character.charCodeAt(0)};`);
}

function errorOf(request) {
  const { status, responseText: text } = request;
  if (!status) return new ApiError(0, `The node at ${location.host} does not answer.`);
  // An error repeats the key, so it need not be valid XML.
  const field = (name) => unescapeXml(new RegExp(`<${name}>([^<]*)`).exec(text)?.[1] ?? "");
  const code = field("Code");
  const isGeneric = code !== "AccessDenied" || /^Access Denied\.?$/i.test(field("Message"));
  const message = (isGeneric && MESSAGES[code]) || field("Message") || adminError(text);
  const explanation = message ?? `The server answered with status ${status}.`;
  const requestId = status === 403 && request.getResponseHeader("x-amz-request-id");
  return Object.assign(failure(status, withRequestId(explanation, requestId)), { code });
}

function adminError(text) {
  try {
    return JSON.parse(text).error;
  } catch {
    return null;
  }
}

function unescapeXml(text) {
  return text.replace(/&(?:#x(\w+)|(\w+));/g, (_, hex, name) =>
    hex ? String.fromCodePoint(parseInt(hex, 16)) : ENTITIES[name],
  );
}

// DeleteObjects requires a checksum, and browsers compute none on a page without HTTPS.
function crc32(bytes) {
  const crc = ~bytes.reduce((sum, byte) => (sum >>> 8) ^ CRC_TABLE[(sum ^ byte) & 255], ~0);
  return btoa(String.fromCharCode(...[24, 16, 8, 0].map((shift) => (crc >>> shift) & 255)));
}
