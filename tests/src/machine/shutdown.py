"""Arguments: a process and the directory of its file system, for each machine that loses its power (ext4, xfs).

The processes end, their file systems write nothing more, and what was not synced is lost.
"""

import fcntl
import os
import signal
import struct
import sys

EXT4_IOC_SHUTDOWN = 0x8004587D  # XFS_IOC_GOINGDOWN is the same number
NO_LOG_FLUSH = 2

descriptors = [os.open(directory, os.O_RDONLY) for directory in sys.argv[2::2]]
# First: a sync that the shutdown overtakes may return success for data that is gone. Without power, no sync returns.
for process in sys.argv[1::2]:
    os.kill(int(process), signal.SIGKILL)
for descriptor in descriptors:
    fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
