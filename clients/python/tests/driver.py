"""Runs the commands of the shared scenarios; clients/driver_test.go describes the protocol."""

import asyncio
import contextlib
import json
import sys
from typing import Any

import leasenode


def emit(event: str, **fields: str) -> None:
    print(json.dumps({"event": event, **fields}), flush=True)


async def work(lease: leasenode.Lease) -> None:
    emit("started", key=lease.key, epoch=str(lease.epoch))
    try:
        await asyncio.Event().wait()
    finally:
        emit("stopped", key=lease.key)


async def handle(holder: leasenode.Holder, leases: dict[str, leasenode.Lease], command: dict[str, Any]) -> None:
    key = command.get("key", "")
    try:
        match command["op"]:
            case "acquire":
                leases[key] = await holder.acquire_async(key, at_least=command.get("at_least_ms", 0) / 1000)
                emit("acquired", key=key, epoch=str(leases[key].epoch))
            case "release":
                await leases[key].release_async()
                emit("released", key=key)
            case "run":
                with contextlib.suppress(leasenode.ClosedError):
                    await holder.run_async(key, work, reacquire=True)
            case "shutdown":
                await holder.shutdown_async()
                emit("shutdown")
    except leasenode.LeaseError as error:
        emit("error", key=key, reason=error.reason)


async def main() -> None:
    config = json.loads(sys.argv[1])
    leases: dict[str, leasenode.Lease] = {}
    client = leasenode.Client(config["endpoints"], cluster_id=config["cluster_id"], timeout=30)
    async with asyncio.TaskGroup() as tasks, client:
        holder = leasenode.Holder(client, owner=config["owner"], ttl=config["ttl_ms"] / 1000)
        while line := await asyncio.to_thread(sys.stdin.readline):
            tasks.create_task(handle(holder, leases, json.loads(line)))


asyncio.run(main())
