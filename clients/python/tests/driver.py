"""Runs the commands of the shared scenarios; clients/driver_test.go describes the protocol."""

import asyncio
import contextlib
import json
import sys
from typing import Any

import leasenode

CONFIG = json.loads(sys.argv[1])
TIMEOUT = CONFIG["timeout_ms"] / 1000


def emit(event: str, **fields: str | int) -> None:
    print(json.dumps({"event": event, **fields}), flush=True)


async def work(lease: leasenode.Lease) -> None:
    emit("started", key=lease.key, epoch=str(lease.epoch))
    try:
        await asyncio.Event().wait()
    finally:
        emit("stopped", key=lease.key)


async def job(holder: leasenode.Holder, lease: leasenode.Lease, action: str) -> None:
    match action:
        case "release":
            await lease.release_async()
        case "shutdown":
            await holder.shutdown_async()
        case "throw":
            raise leasenode.LeaseError("THROWN", "the work failed")
        case "wait":
            async with holder.lock(lease.key):
                pass


async def handle(
    client: leasenode.Client,
    holder: leasenode.Holder,
    leases: dict[str, leasenode.Lease],
    command: dict[str, Any],
) -> None:
    key = command.get("key", "")
    at_least = command.get("at_least_ms", 0) / 1000
    try:
        match command["op"]:
            case "acquire":
                lease = leases[key] = await holder.acquire_async(key, at_least=at_least)
                emit(
                    "acquired",
                    key=key,
                    epoch=str(lease.epoch),
                    remaining_ms=int(lease.remaining * 1000),
                )
            case "release":
                await leases[key].release_async()
                emit("released", key=key)
            case "run":
                with contextlib.suppress(leasenode.ClosedError):
                    await holder.run_async(key, work, reacquire=True)
            case "job":
                async with holder.lock(key, at_least=at_least) as lease:
                    await job(holder, lease, command.get("work", ""))
                emit("finished", key=key)
            case "watch":
                async for message in client.watch(key=key):
                    if message.synced:
                        emit("synced")
                    for _ in message.events:
                        emit("changed")
            case "cancel":
                for task in asyncio.all_tasks():
                    if task.get_name() == "command":
                        task.cancel()
            case "shutdown":
                await holder.shutdown_async(TIMEOUT)
                emit("shutdown")
    except leasenode.LeaseError as error:
        emit("error", key=key, reason=error.reason)


async def main() -> None:
    leases: dict[str, leasenode.Lease] = {}
    options = {"ttl": CONFIG["ttl_ms"] / 1000} if "ttl_ms" in CONFIG else {}
    client = leasenode.Client(timeout=TIMEOUT)
    async with asyncio.TaskGroup() as tasks:
        holder = leasenode.Holder(client, **options)
        while line := await asyncio.to_thread(sys.stdin.readline):
            command = json.loads(line)
            if command["op"] == "return":
                return
            tasks.create_task(handle(client, holder, leases, command), name="command")
        client.close()


asyncio.run(main())
