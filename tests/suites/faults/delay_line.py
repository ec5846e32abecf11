"""Delays every packet that is routed to the device `delay`, which it creates. Not every kernel has netem.

    delay_line.py SECONDS

It prints a line when the device exists, and ends when its standard input closes.
"""

import collections
import fcntl
import os
import select
import struct
import sys
import time

TUNSETIFF = 0x400454CA
IFF_TUN_WITHOUT_HEADER = 0x1001
PACKET_BYTES_MAX = 65536


def main() -> None:
    delay_s = float(sys.argv[1])
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"delay", IFF_TUN_WITHOUT_HEADER))
    print("ready", flush=True)
    packets: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        wait_s = max(0, packets[0][0] - time.monotonic()) if packets else None
        readable, _, _ = select.select([device, sys.stdin.fileno()], [], [], wait_s)
        if sys.stdin.fileno() in readable:
            return
        if readable:
            packets.append((time.monotonic() + delay_s, os.read(device, PACKET_BYTES_MAX)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


if __name__ == "__main__":
    main()
