"""Creates a token for scraping metrics."""


def done(node, *command):
    result = node.storectl(*command)
    assert result.returncode == 0, result.stderr
    return result.stdout


def create_token(node, action):
    return done(node, "token", "create", action.replace(":", "-"), "--allow", action).strip()
