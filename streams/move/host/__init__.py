"""QEMU and the files on this host."""
