"""Simulates a power loss by killing processes and shutting down their file systems (ext4 or xfs).

Takes a PID and a mount point for each machine. Data that was not synced is lost.
"""

import fcntl
import os
import signal
import struct
import sys

EXT4_IOC_SHUTDOWN = 0x8004587D  # XFS_IOC_GOINGDOWN is the same number
NO_LOG_FLUSH = 2

descriptors = [os.open(directory, os.O_RDONLY) for directory in sys.argv[2::2]]
# Kill the processes first. A sync that races with the shutdown can report success for lost data, whereas after a real
# power loss it would never return.
for process in sys.argv[1::2]:
    os.kill(int(process), signal.SIGKILL)
for descriptor in descriptors:
    fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
