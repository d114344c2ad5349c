"""API requests and their responses. An "attempt" sends a request once, to one endpoint."""

from collections.abc import Callable
from dataclasses import dataclass, field

from ._errors import LeaseError, is_conclusive
from ._identity import Pin
from ._records import JSON, Record, SessionResult, parse_record

Results = list[Record | LeaseError]


def parse_single(data: JSON) -> Results:
    return [parse_record(data)]


@dataclass
class Request:
    """An API request, and what its attempts have done so far."""

    path: str
    body: JSON | None = None  # only mutations have one
    query: dict[str, str] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    parse: Callable[[JSON], Results | SessionResult] = parse_single
    renewal: bool = False  # it has its own connections, and gets tokens first
    lingers: bool = False  # the leader may delay it, so that it shares a log entry with others
    maybe_sent: bool = False  # an attempt has got past the wait for its bearer token
    maybe_applied: bool = False  # an attempt may have been applied
    # Set if the request is itself recovery traffic, so that even its first attempt takes a token.
    # The call fails with this error if it gets none.
    cause: LeaseError | None = None

    def unanswered(self, url: str, problem: str) -> LeaseError:
        """Returns the error for an attempt without a response. A mutation may have been applied."""
        reason = "OUTCOME_UNKNOWN" if self.body else "UNAVAILABLE"
        return LeaseError(reason, f"{self.path} at {url}: {problem}")

    def final_error(self, error: LeaseError) -> LeaseError:
        """Returns the error for the caller, given the error of the last attempt.

        The outcome is unknown if an earlier attempt may have been applied, unless error settles it.
        """
        may_be_applied = self.body and self.maybe_applied
        if not may_be_applied or error.reason == "OUTCOME_UNKNOWN" or is_conclusive(error):
            return error
        message = f"an earlier attempt may have been applied; then {error}"
        return LeaseError("OUTCOME_UNKNOWN", message, error.metadata)


@dataclass
class Response:
    """The result of a successful attempt."""

    parsed: Results | SessionResult
    sent: float  # when the attempt was sent; a lease counts from then
    pin: Pin  # the cluster that responded

    @property
    def session(self) -> SessionResult:
        assert isinstance(self.parsed, SessionResult)
        return self.parsed

    @property
    def results(self) -> Results:
        assert isinstance(self.parsed, list)
        return self.parsed

    @property
    def record(self) -> Record:
        result = self.results[0]
        assert isinstance(result, Record)  # only batches have errors among their results
        return result
