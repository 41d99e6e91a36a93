"""A patch that does not fit is reviewed, however its entity's text is spelled."""

import pytest

from schemas.registry import encode_event
from tests.harness.events import put
from tests.harness.reviewed_regions import ENTITY, World


@pytest.mark.parametrize(
    ("text", "name", "is_refused"),
    [
        ('{"n" : -1}', "n", False),
        ('{"a":{"n":"s"},"n":1}', "n", False),
        ('{"n":"1"}', "n", True),
        ('{"n":true}', "n", True),
        ('{"a":{"n":1},"n":"s"}', "n", True),
        ('{"n":1,"n":"s"}', "n", True),
        ('{"\\u006e":"s"}', "n", True),
        ('{"a":1,":1,":"s"}', ":1,", True),
    ],
)
def test_an_add_is_refused_unless_its_member_is_a_number(text, name, is_refused):
    (region,) = World("ams")
    region.append(encode_event("StateChange", put(ENTITY, text)))

    region.write({"add": {f"/{name}": 1}})
    region.settle()

    assert bool(region.refused) == is_refused
