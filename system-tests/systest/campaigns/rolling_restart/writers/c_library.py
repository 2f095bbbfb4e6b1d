"""The writers on gRPC's C library. Arguments: grpcio or aetcd, and the addresses."""
import asyncio
import sys
import time

import aetcd
import grpc

TIMEOUT = 10
INTERVAL = 0.02
OPTIONS = {"grpc.lb_policy_name": "round_robin", "grpc.enable_http_proxy": 0}


def write_with_grpcio(addresses: str) -> None:
    """Names the members as etcd-cpp-apiv3 does."""
    put = grpc.insecure_channel(f"ipv4:///{addresses}", options=list(OPTIONS.items())).unary_unary("/etcdserverpb.KV/Put")
    while True:
        try:
            put(b"\x0a\x06grpcio\x12\x01v", timeout=TIMEOUT)
            print("ok", flush=True)
        except grpc.RpcError as error:
            print(error.code().name, error.details(), flush=True)
        time.sleep(INTERVAL)


async def write_with_aetcd(addresses: str) -> None:
    # aetcd joins its host and its port with a colon.
    hosts, last_port = addresses.rsplit(":", 1)
    async with aetcd.Client(host=f"ipv4:{hosts}", port=int(last_port), timeout=TIMEOUT, options=OPTIONS) as client:
        while True:
            try:
                await client.put(b"aetcd", b"v")
                print("ok", flush=True)
            except aetcd.ClientError as error:
                print(repr(error), flush=True)
            await asyncio.sleep(INTERVAL)


if __name__ == "__main__":
    if sys.argv[1] == "grpcio":
        write_with_grpcio(sys.argv[2])
    else:
        asyncio.run(write_with_aetcd(sys.argv[2]))
