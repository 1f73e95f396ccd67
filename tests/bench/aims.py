"""The targets of each benchmark, by column. Ratios are relative to a baseline of the same run."""

from collections.abc import Mapping

# Higher is better in these columns, and lower is better in all others.
MORE_IS_BETTER = frozenset({"ratio", "ops", "mib_s"})
NONE_SET = "none set"
_RSS = {"rss_mib": 250}
_WORKER_RSS = {"rss_mib": 200}
_BODY_SHARE = {"share": 0.1}
_START = {"seconds": 5}
_PAGE = {"p50_ms": 15}
_CALLS = {"ops": 15_000}
_BESIDE_SHARDS = {"p99_ms": 15}
# The measurements of the case `scale`. A flat cost is at most twice that in a small store.
_FLAT = {"ratio": 0.5, **_WORKER_RSS}
_REQUESTS = ("start", "crash", "list", "prefixes", "get", "put", "status", "some-buckets", "browse")
_OF_ALL_BUCKETS = ("first-buckets", "buckets", "usage", "scrape", "overview", "bucket-page")
_BACKGROUND_WORK = ("settings-page", "idle", "replace", "scrub")

Aim = Mapping[str, float]
AIMS: Mapping[str, Aim] = {
    "small.put": {"ratio": 0.28, "p99_ms": 40, "disk_kib": 100},
    "small.get": {"ratio": 0.6},
    "small.head": {"ratio": 0.6},
    "index.get": {"ratio": 0.45},
    "middle.put": {},
    "chores.status": {},
    "chores.export": {},
    "chores.copy": {},
    "chores.complete": {},
    "chores.outage": {"ratio": 0.5},
    "large.put-1m": {"ratio": 0.6},
    "large.get-1m": {"ratio": 0.6},
    "large.put-16m": {"ratio": 0.8},
    "large.get-16m": {"ratio": 0.6},
    "https.put-1m": {},
    "https.get-1m": {},
    "https.put-16m": {},
    "https.get-16m": {},
    "streamed.put-1m": {},
    "list.page": _PAGE,
    "list.first": {"ratio": 0.334},
    "list.delete": {"ops": 1.5},  # 1,500 keys a second
    "memory.put": _WORKER_RSS,
    "memory.get": _WORKER_RSS,
    "memory.get-disk": _WORKER_RSS,
    "permissions.get": {"ratio": 0.95},
    "permissions.put": {"ratio": 0.95},
    "feed.put": {"ratio": 0.87},  # at most 15 % more
    "feed.cluster-put": {"ratio": 0.87},
    "idle.node": {},
    "idle.filled": {},
    "idle.gateway": {},
    "start.testing": {},
    "rebuild.shared-disk": {"mib_s": 100},
    "rebuild.own-disk": {"mib_s": 100},
    "recode": {"mib_s": 67},
    "rebuild-small.4k": {"ops": 500},
    "rebuild-small.32k": {"ops": 500},
    "return.idle": {"seconds": 10},
    "return.loaded": {"seconds": 60},
    "space.used": {"ratio": 0.91, "seconds": 3600},  # at most a tenth more
    "deletions.gone": {"seconds": 3600},
    **{
        f"scale.objects-{name}": _FLAT for name in (*_REQUESTS, *_OF_ALL_BUCKETS, *_BACKGROUND_WORK)
    },
    **{f"scale.buckets-{name}": _FLAT for name in _REQUESTS},
    **{f"scale.buckets-{name}": {} for name in (*_OF_ALL_BUCKETS, *_BACKGROUND_WORK)},
    "restart.stopped": _START,
    "restart.killed": _START,
    "restart.list": _PAGE,
    "restart.list-small": _PAGE,
    "big.put": _RSS,
    "big.get": _RSS,
    "gateways.put-4k": {"share": 0.5},
    "gateways.get-4k": {},
    "gateways.hot-4k": {},
    "gateways.put-1m": _BODY_SHARE,
    "gateways.get-1m": _BODY_SHARE,
    "gateways.put-16m": _BODY_SHARE,
    "gateways.get-16m": _BODY_SHARE,
    "gateways.replaced": {"seconds": 2},
    "transport.shards-tls": {},
    "transport.calls-tls": {},
    "transport.mixed-tls": {},
    "transport.shards-1452": {"mib_s": 250},
    "transport.calls-1452": _CALLS,
    "transport.mixed-1452": _BESIDE_SHARDS,
    "transport.shards-8900": {"mib_s": 600},
    "transport.calls-8900": _CALLS,
    "transport.mixed-8900": _BESIDE_SHARDS,
    "transport.shards-default": {"mib_s": 250},
    "transport.calls-default": _CALLS,
    "transport.mixed-default": _BESIDE_SHARDS,
    "cluster.put-4k": {"ratio": 0.5},
    "cluster.get-4k": {"ratio": 0.6},
    "cluster.put-1m": {},
    "cluster.get-1m": {},
    "cluster.put-16m": {"ratio": 0.6},
    "cluster.get-16m": {"ratio": 0.5},
    "delay.put-0ms": {},
    "delay.get-0ms": {},
    "delay.small-0ms": {},
    "delay.put-1ms": {"ratio": 0.8},
    "delay.get-1ms": {"ratio": 0.8},
    "delay.small-1ms": {},
    "delay.put-20ms": {"ratio": 0.7},
    "delay.get-20ms": {"ratio": 0.7},
    "delay.small-20ms": {},
    "written-4k.put": {"disk_kib": 100},
    "written-64k.put": {},
    "written-16m.put": {},
    **{
        f"postgres.{kind}-{method}-{size}": {}
        for size in ("4k", "64k", "1m", "16m")
        for kind in ("directory", "postgresql")
        for method in ("put", "get")
    },
}

# The least rates that the project has promised, as ratios to those of its first version.
FIRST_VERSION = "0a17def"
FLOORS: Mapping[str, float] = {
    "small.put": 1.35,
    "small.get": 1.15,
    "small.head": 1.15,
    "large.put-1m": 1.5,
    "large.get-1m": 1.5,
    "large.put-16m": 1.1,
    "large.get-16m": 1.25,
    "list.page": 1.3,
    "list.delete": 1.5,
}

# The most CPU time for each request, as ratios to that of the last commit with the former data path.
FORMER_DATA_PATH = "671d32b"
CPU_LIMITS: Mapping[str, float] = {
    "https.get-1m": 0.65,
    "https.get-16m": 0.65,
    "cluster.get-1m": 0.55,
    "cluster.get-16m": 0.65,
    "cluster.put-1m": 0.65,
    "cluster.put-16m": 0.8,
}
CPU_AIMS: Mapping[str, float] = {  # hoped for, but not promised
    "https.put-1m": 0.7,
    "middle.put": 0.7,
    "cluster.put-4k": 1.0,
    "cluster.get-4k": 1.0,
}


def aim_text(name: str) -> str:
    """Describes the target of a row, or of all rows of a case."""
    if name in AIMS:
        return _text(AIMS[name])
    mine = {row: aim for row, aim in AIMS.items() if row.startswith(f"{name}.")}
    return "; ".join(f"{row.partition('.')[2]}: {_text(aim)}" for row, aim in mine.items())


def _text(aim: Aim) -> str:
    bounds = [
        f"{column} {'≥' if column in MORE_IS_BETTER else '≤'} {bound:g}"
        for column, bound in aim.items()
    ]
    return ", ".join(bounds) or NONE_SET
