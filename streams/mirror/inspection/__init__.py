"""Reads and compares the records of any region: hashes, checksums, `dwcp mirror verify`."""
