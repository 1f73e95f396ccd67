// Finds names that a policy may contain, but that match nothing.

import { s3 } from "../../lib/s3.js";

const BUCKET_PATTERN = /^[a-z0-9.*?-]+$/;
const VARIABLE = /\$\{[^}]*\}/g;
const S3_ARN = /"(arn:aws:s3:::([^"]*))"/g;

/** Returns why a value is of no use for an input of a template, or null if it is fine. */
export function findInputProblem(input, value) {
  if (input === "bucket" && !canNameBucket(value)) {
    return "Enter only the name of a bucket, in lower case, such as photos.";
  }
  if (input === "prefix" && /^(\/|s3:\/\/|arn:)/.test(value)) {
    return "Enter the prefix without the bucket and without a leading slash, such as public/.";
  }
  if (input === "user" && !/^[^\s/]+$/.test(value)) {
    return "Enter only the name of a user, such as ann.";
  }
  return null;
}

/** Resolves to the advice for the name of a bucket that is known not to exist, or else to null. */
export async function findMissingBucket(bucket) {
  if (!bucket || /[*?$]/.test(bucket)) return null;
  const error = await s3("HEAD", { bucket }).then(
    () => null,
    (refusal) => refusal,
  );
  if (![400, 404].includes(error?.status)) return null;
  return `There is no bucket ${bucket}. Create it first, or write its name into the document yourself.`;
}

/** Returns the ARNs in the text of a policy that no bucket can match. */
export function findUselessResources(text) {
  const isUseless = ([, , path]) => !canNameBucket(path.replace(VARIABLE, "*").split("/")[0]);
  const useless = [...text.matchAll(S3_ARN)].filter(isUseless).map(([, arn]) => arn);
  return [...new Set(useless)];
}

function canNameBucket(name) {
  return BUCKET_PATTERN.test(name.replace(VARIABLE, "*"));
}
