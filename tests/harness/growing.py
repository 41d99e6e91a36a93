"""What two regions hold before they move to more partitions. Only `eu` has the master key."""

RESIDENCY = {"key_spaces": {"patients": ["eu"]}}
WRITES = (
    ("eu", {"entity": "vm/1", "type": "vm", "document": {"power": "on"}}),
    ("eu", {"entity": "vm/1", "add": {"/n": 5}, "insert": {"/tags": ["a"]}}),
    ("us", {"entity": "vm/1", "add": {"/n": 2}, "insert": {"/tags": ["b"]}}),
    ("us", {"entity": "vm/gone", "type": "vm", "document": {"power": "on"}}),
    ("eu", {"entity": "vm/gone", "document": None}),
    ("us", {"entity": "patients/both", "add": {"/n": 2}}),
    ("eu", {"entity": "patients/both", "add": {"/n": 5}}),
    ("eu", {"entity": "patients/eu", "document": {"name": "Ann"}}),
    ("us", {"entity": "patients/us", "document": {"name": "Bob"}}),
    ("eu", {"entity": "patients/us", "document": None}),
    ("eu", {"entity": "secrets/1", "document": {"pin": "open sesame"}}),
    ("eu", {"entity": "secrets/1", "patch": {"/tries": 3}}),
)
LATER_WRITE = {"entity": "vm/1", "add": {"/n": 1}, "insert": {"/tags": ["c"]}}
_SHARED = {"vm/1": {"power": "on", "n": 8, "tags": ["a", "b", "c"]}, "vm/gone": None}
EXPECTED = {  # after the later write; and `us` has the secret as ciphertext
    "eu": {
        **_SHARED,
        "patients/both": {"n": 7},
        "patients/eu": {"name": "Ann"},
        "patients/us": None,
        "secrets/1": {"pin": "open sesame", "tries": 3},
    },
    "us": {**_SHARED, "patients/both": {"n": 2}, "patients/us": {"name": "Bob"}},
}


def assert_expected(lines_by_region):
    documents = {
        region: {line["entity"]: line["document"] for line in lines}
        for region, lines in lines_by_region.items()
    }
    assert documents["us"].pop("secrets/1").keys() == {"jwe"}
    assert documents == EXPECTED
