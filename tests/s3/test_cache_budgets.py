"""Every cache whose entries clients can size has a budget in bytes."""

import ast
import gc
import tracemalloc

from hypothesis import given, strategies as st

from cluster.base.cache import MIB, SizedCache, memoize
from tests.support.checkout import ROOT
from tests.support.s3.accounts import Store, allow, policy

# Caches that count entries although their arguments are not numbers, each with the reason why that is enough.
BOUNDED_OTHERWISE = {
    "_advise": "one list of the drives of the layout",
    "decode_layout": "two layouts of at most 4 MiB",
    "_decoder_for": "its arguments are the classes of queries",
    "_load": "it keeps only the kinds of drives that are installed",
    "codec_for": "the name of a codec comes from the layout, with a rotation below n",
    "decode_parts": "two part lists of at most 10,000 parts each",
}


def test_caches_that_count_entries_take_only_numbers():
    found = set()
    for path in (*ROOT.glob("s3/**/*.py"), *ROOT.glob("cluster/**/*.py")):
        source = path.read_text()
        for node in ast.walk(ast.parse(source)) if "cache" in source else ():
            if isinstance(node, ast.FunctionDef):
                names = {ast.unparse(d).split("(")[0].split(".")[-1] for d in node.decorator_list}
                types = {a.annotation and ast.unparse(a.annotation) for a in node.args.args}
                if names & {"lru_cache", "cache"} and not types <= {"int"}:
                    found.add(node.name)
    assert found <= BOUNDED_OTHERWISE.keys(), "use cluster.base.cache.memoize"


async def test_nothing_that_clients_send_stays_in_memory_outside_a_budget(monkeypatch):
    """Sends ever new long values wherever a request can carry one, while the caches with a budget store nothing."""
    monkeypatch.setattr(SizedCache, "put", lambda *_: None)
    store, size = Store(), 4000
    await store.ask("rob", "PUT", "/bkt")
    headers = (
        "referer", "user_agent", "origin", "if_modified_since", "if_none_match", "range", "cache_control",
        "content_type", "date", "x_amz_copy_source", "x_amz_grant_read", "x_amz_tagging", "authorization",
    )  # fmt: skip

    async def send(number):
        text = f"{number:04}".ljust(size, "x")
        like = {"StringLike": {"aws:UserAgent": ["${aws:Referer}*", text]}}
        rules = policy(allow("*", "GetObject", Condition=like))
        assert await store.status("rob", "PUT", "/bkt?policy", rules) == 204
        assert await store.status("rob", "PUT", "/bkt/k", cache_control=text) == 200
        await store.ask("nobody", "GET", "/bkt/k", referer=text, user_agent=text)
        for name in headers:
            await store.ask("rob", "GET", "/bkt/k", **{name: text})
            await store.ask("nobody", "PUT", "/bkt/k", **{name: text})
        for target in (f"/{text}", f"/bkt?prefix={text}", f"/bkt/k?response-expires={text}"):
            await store.ask("rob", "GET", target)
        credential = f"Credential={text}/20130524/us-east-1/s3/aws4_request,SignedHeaders=host"
        signature = f"AWS4-HMAC-SHA256 {credential},Signature={'0' * 64}"
        await store.ask("nobody", "GET", "/bkt/k", authorization=signature)

    def retained():
        store.events.clear()
        gc.collect()
        traces = tracemalloc.take_snapshot().traces
        return sum(trace.size >= size for trace in traces)

    await send(0)
    tracemalloc.start()
    try:
        await send(1)
        before = retained()
        for number in range(2, 8):
            await send(number)
        assert retained() - before < 6
    finally:
        tracemalloc.stop()


@given(st.lists(st.tuples(st.integers(0, 5), st.integers(0, 6000))))
def test_a_cache_keeps_the_newest_entries_that_fit(puts):
    cache, sizes = SizedCache(5000), {}
    for key, size in puts:
        cache.put(key, size, size)
        sizes[key] = size
        assert cache.get(key) == size or (size > 4000 and cache.get(key) is None)
        kept = {k: cache.get(k) for k in sizes if cache.get(k) is not None}
        assert kept.items() <= sizes.items()
        assert sum(kept.values()) <= 5000


def test_memoize_counts_arguments_and_results():
    calls = []

    @memoize(MIB)
    def expand(text, *, times):
        calls.append(text)
        return ({text * times: None},)

    for text, times in (("a", 1), ("a", 1), ("b", MIB), ("b", MIB), ("c" * MIB, 0), ("c" * MIB, 0)):
        assert expand(text, times=times) == ({text * times: None},)
    assert [text[0] for text in calls] == list("abbcc")
