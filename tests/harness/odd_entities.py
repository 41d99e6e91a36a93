"""Entities at the edges of what a node accepts."""

ODD_IDS = (
    "a/b",
    "{braces}",
    "sp ace?#%2F+",
    "ü😀",
    '"quoted"',
    "nul\0",
    "line\n",
    "17",
    "x" * 1_024,
)
ODD_DOCUMENTS = (
    {},
    {"n": [2**64, -(2**63) - 1, 2**128 + 1, 10**300 + 1], "f": [1e308, 5e-324, 1.0]},
    {"": {"": None}, "a/b~": "\0\u2028\ufeff\ufffd😀", "error": 1},
    {"__faust": {"ns": "dwcp.faust.models.Change"}},
    {"__faust": {"ns": []}},
)


def nested(depth):
    return {"d": nested(depth - 1)} if depth else 1


# Each returns changes as `POST /state` takes them, without the entity's id.
GROWN = {
    "large": lambda: [{"patch": {f"/a~1b//{n}": "ü" * 250_000, "/empty": {}}} for n in range(6)],
    "wide": lambda: [{"patch": {f"/{n}-{k}": "x" * 900 for k in range(500)}} for n in range(3)],
    "deep": lambda: [{"patch": {"/p" * 100: nested(100)}, "insert": {"/s" * 100: [nested(100)]}}],
    "large-set": lambda: [
        {"insert": {"/in/set": [f"{n}" * 400_000]}, "add": {"/in/n": 1}} for n in range(4)
    ],
    "large-counter": lambda: [{"add": {"/n": 2**53 - 1}}] * 2_100,
}
