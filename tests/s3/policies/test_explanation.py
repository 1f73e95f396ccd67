"""What an operator is told about a permission that was refused."""

import json

import pytest

from s3.policies.decision import Decision, Question, evaluate
from s3.policies.explanation import DeniedQuestion
from s3.policies.language import DENIED, Statements, grants_of, limit_grants, parse_policy
from s3.policies.patterns import UnknownFactError

GET = "s3:GetObject on arn:aws:s3:::bkt/k"
OVER_TLS = {"Bool": {"aws:SecureTransport": "true"}}
OUTSIDE = {"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}


class BehindUnlistedProxy:
    def get(self, key):
        if key == "aws:sourceip":
            raise UnknownFactError(key)
        return ("false",) if key == "aws:securetransport" else None


def policy(*statements):
    common = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bkt/*"}
    return json.dumps({"Statement": [common | statement for statement in statements]})


def own(*statements):
    return grants_of((policy(*statements),), (), ("policy own",))


@pytest.mark.parametrize(
    ("grants", "of_bucket", "is_foreign", "reason"),
    [
        (own({}, {"Effect": "Deny", "Sid": "No"}), [], False,
         f'{GET} is denied by statement 2 ("No") of policy own'),
        (own({}), [{"Effect": "Deny"}], False,
         f"{GET} is denied by statement 1 of the policy of bucket bkt"),
        (grants_of((policy({}),), (policy({}, {"Effect": "Deny"}),), ("policy a", "policy b")), [], False,
         f"{GET} is denied by statement 2 of policy b"),
        (own({"Action": "s3:PutObject"}), [], False, f"no policy allows {GET}"),
        (own({"Condition": OVER_TLS}), [], False,
         f"no policy allows {GET}; the condition on aws:securetransport in statement 1 of policy own does not hold"),
        (own({}, {"Effect": "Deny", "Condition": OUTSIDE}), [], False,
         "is denied by statement 2 of policy own, because the value of aws:sourceip is unknown behind a proxy"),
        (limit_grants(own({}), [policy({"Action": "s3:PutObject"})]), [], False,
         f"the policy of the access key or the session does not allow {GET}"),
        (own({}), [], True, f"another account, and no bucket policy or ACL allows {GET}"),
        (own({"Action": "s3:PutObject"}), [{}], True, f"no policy of the caller allows {GET}"),
        (DENIED, [], False, "is denied by the absence of a readable policy or a group"),
    ],
)  # fmt: skip
def test_the_reason_names_the_action_and_what_has_decided(grants, of_bucket, is_foreign, reason):
    statements = Statements()
    if of_bucket:
        document = policy(*({"Principal": "*"} | statement for statement in of_bucket))
        statements = Statements(parse_policy(document, of_bucket="bkt"))
    question = Question("s3:GetObject", "arn:aws:s3:::bkt/k", BehindUnlistedProxy())
    assert evaluate(question, grants, statements, is_foreign=is_foreign) is not Decision.ALLOW
    assert reason in DeniedQuestion(question, grants, statements, is_foreign).explain()
