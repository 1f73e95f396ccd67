// Recognises origins of CORS rules that no browser sends. S3 accepts them, and compares them as text.

// What an asterisk may stand for, depending on where in the origin it is.
const FILLERS = ["", "a", "1", "https://a", "://a", "//a"];
const SCHEME_AND_HOST = /^[a-z][a-z0-9+.-]*:\/\/[^/?#]+$/;

/** Returns whether an origin, which may have an asterisk, can match the Origin header of a browser. */
export function canMatch(pattern) {
  return FILLERS.some((filler) => isOrigin(pattern.replaceAll("*", filler)));
}

/** Returns the sentences that tell why an origin cannot match, and what to write instead. */
export function explainMismatch(pattern) {
  const url = URL.parse(pattern.includes("://") ? pattern : `https://${pattern}`);
  const meant = url?.origin.replace("%2A", "*") ?? "null";
  const example = meant === "null" ? "https://app.example.com" : meant;
  return `The origin ${pattern} would never match. Browsers send only a scheme, a host and any unusual port, as in ${example}.`;
}

function isOrigin(text) {
  if (/^https?:/.test(text)) return URL.parse(text)?.origin === text;
  return text === "null" || SCHEME_AND_HOST.test(text); // apps and extensions have their own schemes
}
