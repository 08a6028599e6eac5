"""Changes entries in the write-ahead log of a stopped node, with checksums that RocksDB accepts."""

import re
import struct

BLOCK_BYTES, HEADER_BYTES = 32 << 10, 7


def masked_crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    crc ^= 0xFFFFFFFF
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF


def records(log):
    """Where each begins and ends. Its header has a checksum, a length and a type."""
    for block in range(0, len(log), BLOCK_BYTES):
        start = block
        while start + HEADER_BYTES <= min(block + BLOCK_BYTES, len(log)) and log[start + 6]:
            end = start + HEADER_BYTES + struct.unpack_from("<H", log, start + 4)[0]
            yield start, end
            start = end


def substitute(directory, pattern, replacement):
    """The replacement must be as long as the match."""
    changed = 0
    for file in directory.glob("db/*.log"):
        log = bytearray(file.read_bytes())
        for start, end in list(records(log)):
            summed, count = re.subn(pattern, replacement, log[start + 6 : end], flags=re.S)
            if count:
                log[start + 6 : end] = summed
                struct.pack_into("<I", log, start, masked_crc32c(summed))
                changed += count
        file.write_bytes(log)
    assert changed


def damage_node_record(directory):
    """Gives it a format that no release knows."""
    substitute(directory, rb"(\x05\x01\x04node.).", b"\\1\xff")
