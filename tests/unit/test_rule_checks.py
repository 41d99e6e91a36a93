"""Health and `config diff` warn of rules that differ or miss their aim, and of no others."""

import json

import pytest
from click.testing import CliRunner

from dwcp.cli import main
from dwcp.node.health.restrictions import federation_problems, name_problems
from streams.security.announcements import EQUAL_MAX, Announcement, surplus
from streams.security.gate import Restrictions

KNOWN = {"eu-west", "eu-north", "us-west"}


def patients(regions):
    return Restrictions(key_spaces={} if regions is None else {"patients": regions})


@pytest.mark.parametrize(
    ("in_a", "in_b", "differs"),
    [
        ([], [], False),
        (["b"], ["a"], False),
        (["b", "c"], ["a", "b", "c"], False),
        (["b"], [], False),  # as one file with [b]
        (["b", "c"], ["a"], True),
        ([], None, True),
        (None, ["a"], True),
    ],
)
def test_regions_differ_only_if_no_one_file_could_serve_both(in_a, in_b, differs):
    problems = [*federation_problems("a", patients(in_a), {"b": patients(in_b)})]
    assert [problem.kind for problem in problems] == ["restrictions_differ"] * differs


def test_a_rule_that_a_pattern_repeats_is_no_difference():
    wide, both = Restrictions({"eu.*": []}), Restrictions({"eu.*": [], "eu.orders": []})
    assert not [*federation_problems("a", wide, {"b": both})]


@pytest.mark.parametrize(
    ("regions", "remedy"),
    [
        ([], None),
        (["eu-north", "spare"], None),
        (["eu-west", "eu-west-2"], None),
        (["eu-west", "eu-nroth"], "if you meant eu-north"),
        (["frankfurt"], "correct the name"),
    ],
)
def test_a_misspelt_region_is_told_from_a_spare_name(regions, remedy):
    remedies = [problem.remedy for problem in name_problems(patients(regions), KNOWN)]
    assert [text.startswith(remedy) for text in remedies] == [True] * bool(remedy)


def test_absent_nodes_are_forgotten_only_while_many_others_repeat_them():
    def pod(number, key_space):
        return Announcement(node=f"{number}", group="", host="", url="", key_spaces={key_space: ()})

    pods = [pod(0, "cards"), *(pod(number, "patients") for number in range(1, EQUAL_MAX + 2))]
    assert surplus(pods, ()) == [pods[1]]


@pytest.mark.parametrize(
    ("region", "expected"),
    [("a", ["residency.key_spaces.patients", "state.replicated"]), ("b", [])],
)
def test_config_diff_names_restrictions_that_differ(tmp_path, region, expected):
    ours, theirs = tmp_path / "ours", tmp_path / "theirs"
    ours.write_text("region: a\nresidency: {key_spaces: {patients: [b]}}")
    rules = "residency: {key_spaces: {patients: [a]}}\nstate: {replicated: false}"
    theirs.write_text(f"region: {region}\n{rules}")
    words = ["config", "diff", str(ours), str(theirs)]

    result = CliRunner().invoke(main, [*words, "--json"])

    assert (result.exit_code, json.loads(result.stdout)["restrictions"]) == (0, expected)
    assert ("warning:" in CliRunner().invoke(main, words).stdout) == bool(expected)
