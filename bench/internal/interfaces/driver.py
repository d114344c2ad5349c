"""Drives the Python client; see script.go. The argument is the cluster's endpoints."""

import sys

from leasenode import Client, Holder, Lease


def watch(client: Client, prefix: str) -> int:
    count = 0
    for message in client.watch(prefix=prefix):
        count += len(message.records)
        if message.synced:
            break
    return count


def main() -> None:
    with Client(sys.argv[1]) as client:
        holder = Holder(client, owner="bench", ttl=3600, renewal="manual")
        leases: list[Lease] = []
        for line in sys.stdin:
            operation, prefix, keys = line.split()
            if operation == "acquire":
                leases = [holder.acquire(f"{prefix}{i}") for i in range(int(keys))]
            elif operation == "renew":
                for lease in leases:
                    lease.renew()
            print(watch(client, prefix) if operation == "watch" else len(leases), flush=True)


main()
