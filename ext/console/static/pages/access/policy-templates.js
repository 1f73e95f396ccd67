// The usual policies. Each template has a label, the inputs that it needs, and its statements.

const READ = ["s3:GetObject", "s3:GetObjectVersion", "s3:GetObjectTagging"];
const WRITE = [
  "s3:PutObject",
  "s3:PutObjectTagging",
  "s3:DeleteObject",
  "s3:AbortMultipartUpload",
  "s3:ListMultipartUploadParts",
];
const LIST = ["s3:ListBucket", "s3:ListBucketVersions"];

const bucketArn = ({ bucket }) => `arn:aws:s3:::${bucket}`;
const objectsArn = (values) => `${bucketArn(values)}/${values.prefix ?? ""}*`;

function onObjects(actions, values, principal) {
  return { Effect: "Allow", Principal: principal, Action: actions, Resource: objectsArn(values) };
}

function listing(values, principal) {
  const condition = values.prefix
    ? { StringLike: { "s3:prefix": `${values.prefix}*` } }
    : undefined;
  return {
    Effect: "Allow",
    Principal: principal,
    Action: LIST,
    Resource: bucketArn(values),
    Condition: condition,
  };
}

function seeing(values) {
  const actions = ["s3:ListAllMyBuckets", "s3:GetBucketLocation", "s3:GetBucketVersioning"];
  return { Effect: "Allow", Action: actions, Resource: bucketArn(values) };
}

function forUser(actions) {
  return (values) => {
    const principal = {
      AWS: `arn:aws:iam::${values.account || "root"}:user/${values.user}`,
    };
    return [listing(values, principal), onObjects(actions, values, principal)];
  };
}

/** Templates for the policy of a bucket. */
export const BUCKET_TEMPLATES = [
  {
    label: "Anyone may download",
    inputs: ["prefix"],
    statements: (values) => [onObjects("s3:GetObject", values, "*")],
  },
  {
    label: "Anyone may list and download",
    inputs: ["prefix"],
    statements: (values) => [
      { ...listing(values, "*"), Action: "s3:ListBucket" },
      onObjects("s3:GetObject", values, "*"),
    ],
  },
  { label: "A user may read", inputs: ["user", "account", "prefix"], statements: forUser(READ) },
  {
    label: "A user may read and write",
    inputs: ["user", "account", "prefix"],
    statements: forUser([...READ, ...WRITE]),
  },
  {
    label: "Refuse requests without TLS",
    inputs: [],
    statements: (values) => [
      {
        Effect: "Deny",
        Principal: "*",
        Action: "s3:*",
        Resource: [bucketArn(values), objectsArn(values)],
        Condition: { Bool: { "aws:SecureTransport": "false" } },
      },
    ],
  },
];

/** Templates for the policies of users and groups. */
export const USER_TEMPLATES = [
  {
    label: "Read a bucket",
    inputs: ["bucket", "prefix"],
    statements: (values) => [seeing(values), listing(values), onObjects(READ, values)],
  },
  {
    label: "Read and write a bucket",
    inputs: ["bucket", "prefix"],
    statements: (values) => [
      seeing(values),
      listing(values),
      onObjects([...READ, ...WRITE], values),
    ],
  },
  {
    label: "Only upload to a bucket",
    inputs: ["bucket", "prefix"],
    statements: (values) => [onObjects(["s3:PutObject", "s3:AbortMultipartUpload"], values)],
  },
  {
    label: "A home directory for each user",
    inputs: ["bucket"],
    statements: ({ bucket }) => {
      const values = { bucket, prefix: "${aws:username}/" };
      return [seeing(values), listing(values), onObjects([...READ, ...WRITE], values)];
    },
  },
];
