"""Requests that carry many leases: how to split them, parse their results, and release leases.

A Grant is the local state of one lease. Its keep_until comes from the at_least option, which keeps
a key taken for a minimum time, or from a block that may have left a step running.
"""

import asyncio
import json
import math
from collections.abc import Callable, Iterable, Iterator

from ._call import Call
from ._clock import now
from ._errors import LeaseError, parse_error
from ._grant import Grant
from ._records import JSON, Record, parse_record
from ._request import Request, Results
from ._retry import requested_delay
from ._timing import MAX_TTL
from ._transport import Transport

MAX_BATCH = 1000
MAX_BATCH_BYTES = 900_000  # leaves room for the other fields within a request of 1 MiB


def batches(grants: Iterable[Grant]) -> Iterator[list[Grant]]:
    """Splits leases into batches that each fit into a request."""
    batch: list[Grant] = []
    total = 0
    for grant in grants:
        size = len(json.dumps(grant.name))
        if len(batch) == MAX_BATCH or total + size > MAX_BATCH_BYTES:
            yield batch
            batch = []
            total = 0
        batch.append(grant)
        total += size
    if batch:
        yield batch


def batch_parser(size: int) -> Callable[[JSON], Results]:
    """Returns a parser for the response to a batch, which has a record or an error per lease."""

    def parse(data: JSON) -> Results:
        if len(data["results"]) != size:
            raise ValueError(f"a batch of {size} has {len(data['results'])} results")
        results: Results = []
        for item in data["results"]:
            if item.get("error"):
                results.append(parse_error(item["error"]))
            else:
                results.append(parse_record(item["lease"]))
        return results

    return parse


def release_item(grant: Grant) -> JSON:
    """Returns the release of one lease, which keeps the key taken as long as the grant requires."""
    keep = max(grant.min_keep, min(MAX_TTL, grant.keep_until - now()))
    return grant.name | {"keep_ms": math.ceil(keep * 1000)}


async def release(
    transport: Transport, grants: list[Grant], timeout: float, cause: LeaseError | None
) -> None:
    """Releases fenced leases. Retries overload rejections, and raises any other failure.

    See Request for cause.
    """
    end = now() + timeout
    while True:
        for grant in grants:
            # A cluster that was rolled back to older data can grant the same epoch again. A release
            # could end that new lease, so none is sent.
            if grant.pin.rollback:
                grant.nothing_to_release = True

        pending = [grant for grant in grants if not grant.nothing_to_release]
        calls = [release_batch(transport, batch, end, cause) for batch in batches(pending)]
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        errors = [outcome for outcome in outcomes if outcome]
        if not errors:
            return

        # One error stands for all batches, so it must not hide an unknown outcome.
        error = min(errors, key=is_definite)
        if not isinstance(error, LeaseError) or not error.retry_after:
            raise error
        delay = requested_delay(error)
        if now() + delay >= end:
            raise error
        cause = error
        await asyncio.sleep(delay)


def is_definite(error: BaseException) -> bool:
    return isinstance(error, LeaseError) and error.reason != "OUTCOME_UNKNOWN"


async def release_batch(
    transport: Transport, batch: list[Grant], end: float, cause: LeaseError | None
) -> LeaseError | None:
    """Makes one call, and sets nothing_to_release on the leases that have ended.

    If any lease is left, returns the error of the last such lease.
    """
    body = {"releases": [release_item(grant) for grant in batch]}
    request = Request("release-batch", body, parse=batch_parser(len(batch)), cause=cause)
    request.maybe_applied = bool(cause and cause.reason == "OUTCOME_UNKNOWN")
    response = await Call(transport, request, end - now()).run()

    error = None
    for grant, result in zip(batch, response.results):
        if isinstance(result, Record) or result.reason == "LEASE_LOST":
            grant.nothing_to_release = True
        else:
            error = request.final_error(result)
    return error
