"""An error's second text holds no user's value, and stays useful."""

import aiohttp
import pydantic
import pytest

from connectors.retries import describe
from schemas import errors
from schemas.safe_text import safe_text, safe_traceback, without_credentials
from streams.federation.peers import check_address
from streams.monitoring.problems import Problem, ProblemKind, Severity

MARK = "Ann-4711"


@pytest.mark.parametrize(
    "error",
    [
        errors.InvalidChangeError(f"/{MARK}", MARK, "give a string"),
        errors.MalformedEventError(MARK),
        errors.UnknownBaseError("clinic", MARK, 7),
        errors.TaskGraphError("task", MARK, "rename one"),
        errors.PlannerError(MARK).logged_as("it cannot be placed"),
        aiohttp.ConnectionTimeoutError(
            f"Connection timeout to host http://127.0.0.1:6066/state/{MARK}"
        ),
    ],
)
def test_health_shows_no_value_but_the_caller_gets_it(error):
    assert MARK not in describe(error)
    assert MARK in str(error)
    assert type(str(error)) is str


def test_a_problem_shows_no_value():
    error, shorter = errors.ConflictError(f"path = /{MARK}"), errors.ConflictError("path = ")
    assert str(shorter) in str(error)

    problem = Problem("state", ProblemKind.OTHER, Severity.DEGRADED, f"partition 3: {error}")

    assert problem.cause == "partition 3: the change does not fit what its entity holds"


@pytest.mark.parametrize(
    "read",
    [
        int,
        {}.__getitem__,
        pydantic.TypeAdapter(int).validate_python,
        lambda text: f"{text}\xe9".encode("ascii"),
    ],
)
def test_a_quoted_error_of_a_library_is_reduced_to_its_class(read):
    def wrap():
        try:
            read(MARK)
        except Exception as error:
            raise errors.BadUnitError(f"a unit: {error!r}") from error

    with pytest.raises(errors.BadUnitError) as raised:
        wrap()

    assert safe_text(raised.value) == f"a unit: {type(raised.value.__cause__).__name__}"
    assert MARK not in safe_traceback(raised.value)
    assert "in wrap" in safe_traceback(raised.value)


def test_messages_about_the_machine_and_settings_stay():
    with pytest.raises(ValueError, match="write host:port") as raised:
        check_address("nowhere")
    plain = [
        raised.value,
        OSError(28, "No space left on device"),
        errors.ConfigError("web.port", 80, "choose a free port"),
        errors.LogUnavailableError("orders/3 has no leader"),
    ]

    assert [safe_text(error) for error in plain] == [str(error) for error in plain]


@pytest.mark.parametrize(
    ("text", "safe"),
    [
        ("ssl://ann:p@ss/w@registry:8081: 503", "ssl://***@registry:8081: 503"),
        ("'ann:secret@kafka:9092'", "'***@kafka:9092'"),
        (
            "http://127.0.0.1/keys/remains?subject=patients/17: silent",
            "http://127.0.0.1/keys/remains?***: silent",
        ),
        ("User:ann@EXAMPLE.COM may not read", "User:ann@EXAMPLE.COM may not read"),
    ],
)
def test_logins_and_queries_of_addresses_are_hidden(text, safe):
    assert without_credentials(text) == safe
