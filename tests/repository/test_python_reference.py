"""The Python reference leaves no call, argument, field or result to a guess."""

import inspect

import dwcp_client
import faust
import pytest
from dwcp_client.keys import Keys

import dwcp.faust
import dwcp.testing
from tests.harness.reference.python import Docstring, fields_of, methods_of
from tests.harness.repository import ROOT

PUBLIC = {
    name: getattr(package, name)
    for package in (dwcp_client, dwcp.faust, dwcp.testing)
    for name in package.__all__
}
CLASSES = {name: member for name, member in PUBLIC.items() if inspect.isclass(member)}
CALLS = {
    f"{owner}.{name}": method
    for owner, kinds, inherited_from in (
        ("Client", dwcp_client.Client.__mro__, object),
        ("Client.keys", [Keys], object),
        ("FakeClient", [dwcp_client.FakeClient], dwcp_client.Client),
        ("App", [dwcp.faust.App], faust.App),
        ("Regions", [dwcp.testing.Regions], object),
    )
    for kind in kinds
    for name, method in methods_of(kind, inherited_from).items()
}


def test_every_public_name_has_one_heading():
    lines = (ROOT / "docs/reference/python.md").read_text().splitlines()

    assert [name for name in PUBLIC | CALLS if lines.count(f"### {name}") != 1] == []


@pytest.mark.parametrize("name", CALLS)
def test_a_call_explains_its_arguments_and_its_result(name):
    signature, docstring = inspect.signature(CALLS[name]), Docstring.of(CALLS[name])
    _self, *arguments = signature.parameters
    listed = {argument.lstrip("*") for argument in docstring.items("Args")}
    in_text = {argument for argument in arguments if f"`{argument}`" in inspect.getdoc(CALLS[name])}

    assert (listed or in_text) == {*arguments}
    if signature.return_annotation is not None:
        words = inspect.getdoc(CALLS[name]).lower()
        assert "return" in words or "yield" in words


@pytest.mark.parametrize("name", CLASSES)
def test_a_class_explains_its_fields(name):
    assert fields_of(CLASSES[name]).keys() <= Docstring.of(CLASSES[name]).items("Attributes").keys()
