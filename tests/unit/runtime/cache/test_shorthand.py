import json

from hypothesis import example, given
from hypothesis import strategies as st

from captf_runtime.cache.shorthand import Shorthand


@given(st.lists(st.dictionaries(st.text(), st.text())))
@example([{f"more words than codes {chr(300 + n)}": ",\x0e-," for n in range(5000)}])
def test_compression_shortens_repeated_strings_and_round_trips(objects):
    texts = [
        json.dumps({"kind": "Job", "metadata": obj}, ensure_ascii=False).encode()
        for obj in objects
        for _ in range(2)
    ]
    shorthand = Shorthand()
    kept = list(map(shorthand.shorten, texts))
    assert list(map(shorthand.expand, kept)) == texts
    assert all(len(short) < len(text) for short, text in zip(kept[1:], texts[1:], strict=True))
