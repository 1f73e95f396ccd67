// Finds names that a policy may contain, but that can never match anything.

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

/** Returns the ARNs in the text of a policy that no bucket can match. */
export function findUselessResources(text) {
  const isUseless = ([, , path]) => !canNameBucket(path.replace(VARIABLE, "*").split("/")[0]);
  const useless = [...text.matchAll(S3_ARN)].filter(isUseless).map(([, arn]) => arn);
  return [...new Set(useless)];
}

function canNameBucket(name) {
  return BUCKET_PATTERN.test(name.replace(VARIABLE, "*"));
}
