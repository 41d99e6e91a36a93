"""Updates a CRC-32C after a change near the start of the data, without reading the rest."""

from functools import cache

from aiokafka.record.util import calc_crc32c


def crc_of_difference(difference: bytes, zeros: int) -> int:
    """Return how a checksum changes when these bytes, `zeros` before the end, are flipped.

    CRC-32C is linear: crc(a ^ b) = crc(a) ^ crc(b) ^ crc(0) for equal lengths.
    """
    crc: int = calc_crc32c(difference) ^ _crc_of_zeros(len(difference))
    power = 0
    while zeros:
        if zeros & 1:
            crc = _look_up(_shift_tables(power), crc)
        zeros >>= 1
        power += 1
    return crc


@cache
def _crc_of_zeros(length: int) -> int:
    return int(calc_crc32c(bytes(length)))


@cache
def _shift_tables(power: int) -> tuple[list[int], ...]:
    """Return, by byte of a checksum, what becomes of it behind 2**power zero bytes."""
    if power == 0:
        shifted = [_shift_by_a_byte(1 << bit) for bit in range(32)]
    else:
        before = _shift_tables(power - 1)
        shifted = [_look_up(before, _look_up(before, 1 << bit)) for bit in range(32)]
    tables = []
    for byte in range(4):
        table = [0]
        for bit in range(8):
            table += [value ^ shifted[8 * byte + bit] for value in table]
        tables.append(table)
    return tuple(tables)


def _look_up(tables: tuple[list[int], ...], crc: int) -> int:
    first, second, third, fourth = tables
    return first[crc & 0xFF] ^ second[crc >> 8 & 0xFF] ^ third[crc >> 16 & 0xFF] ^ fourth[crc >> 24]


def _shift_by_a_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc
