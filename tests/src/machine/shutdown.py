"""The file systems of the given directories write nothing more; what was not synced is lost (ext4, xfs)."""

import fcntl
import os
import struct
import sys

EXT4_IOC_SHUTDOWN = 0x8004587D  # XFS_IOC_GOINGDOWN is the same number
NO_LOG_FLUSH = 2

for descriptor in [os.open(directory, os.O_RDONLY) for directory in sys.argv[1:]]:
    fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
