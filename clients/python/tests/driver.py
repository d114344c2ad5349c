"""Runs the commands of the shared scenarios; clients/driver_test.go describes the protocol."""

import asyncio
import contextlib
import json
import os
import signal
import socket
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from typing import Any

import leasenode

CONFIG = json.loads(sys.argv[1])
TIMEOUT = CONFIG["timeout_ms"] / 1000
HOLDER_OPTIONS = {"ttl": CONFIG["ttl_ms"] / 1000} if "ttl_ms" in CONFIG else {}


def emit(event: str, **fields: str | int) -> None:
    line = json.dumps({"event": event, **fields}) + "\n"
    os.write(sys.stdout.fileno(), line.encode())  # in one piece, because threads call this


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


async def watch(client: leasenode.Client, prefix: str) -> None:
    async for message in client.watch(prefix=prefix):
        if message.reset:
            emit("reset")
        for record in message.records:
            emit("listed", key=record.key, epoch=str(record.epoch))
        if message.synced:
            emit("synced")
        for event in message.events:
            emit("changed", key=event.record.key, epoch=str(event.record.epoch), reason=event.event)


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
                await watch(client, command["prefix"])
            case "cancel":
                for task in asyncio.all_tasks():
                    if task.get_name() == "command":
                        task.cancel()
            case "shutdown":
                await holder.shutdown_async(TIMEOUT)
                emit("shutdown")
    except leasenode.LeaseError as error:
        emit("error", key=key, reason=error.reason)


async def serve() -> None:
    leases: dict[str, leasenode.Lease] = {}
    # Read without a thread, which would make the holder keep the keys of cancelled work.
    stdin = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(stdin)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    client = leasenode.Client(timeout=TIMEOUT)
    async with asyncio.TaskGroup() as tasks:
        holder = leasenode.Holder(client, **HOLDER_OPTIONS)
        while line := await stdin.readline():
            command = json.loads(line)
            if command["op"] == "return":
                return
            tasks.create_task(handle(client, holder, leases, command), name="command")
        client.close()


def take_step(lease: leasenode.Lease) -> None:
    lease.check()
    step = {"key": lease.key, "epoch": str(lease.epoch), "pid": os.getpid()}
    with socket.create_connection(("127.0.0.1", CONFIG["candidate"]["resource_port"])) as resource:
        resource.sendall(json.dumps(step).encode())
        resource.recv(1)


def lead(lease: leasenode.Lease) -> None:
    try:
        while not lease.wait(0):
            take_step(lease)
    finally:
        emit("stopped", key=lease.key)


def run_waiting_candidate(keys: list[str]) -> None:
    """Runs each election in a thread."""
    holder = leasenode.Holder(leasenode.Client(timeout=TIMEOUT), **HOLDER_OPTIONS)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())

    def elect(key: str) -> None:
        with contextlib.suppress(leasenode.ClosedError):
            holder.run(key, lead, reacquire=True)

    with ThreadPoolExecutor(len(keys)) as pool:
        elections = [pool.submit(elect, key) for key in keys]
        try:
            next(as_completed(elections)).result()
            sys.exit("an election has ended")
        finally:
            emit("stopping")
            holder.shutdown(TIMEOUT)
            for election in elections:
                election.result()


async def run_interrupted_candidate(keys: list[str]) -> None:
    """Runs each election in a task, which awaits the work in a thread."""
    holder = leasenode.Holder(leasenode.Client(timeout=TIMEOUT), **HOLDER_OPTIONS)
    terminated = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)

    async def elect(key: str) -> None:
        with contextlib.suppress(leasenode.ClosedError):
            await holder.run_async(key, partial(asyncio.to_thread, lead), reacquire=True)

    async with asyncio.TaskGroup() as elections:
        for key in keys:
            elections.create_task(elect(key))
        await terminated.wait()
        emit("stopping")
        await holder.shutdown_async(TIMEOUT)


match CONFIG.get("candidate"):
    case {"style": "waiting", "keys": keys}:
        run_waiting_candidate(keys)
    case {"style": "interrupted", "keys": keys}:
        asyncio.run(run_interrupted_candidate(keys))
    case None:
        asyncio.run(serve())
