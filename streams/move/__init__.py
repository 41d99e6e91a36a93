"""Moves images and running guests to another region's node.

Start with `model/phases.py`. Each row imports only from those below it.

==============================  ===================================================
`channel`, `mover`, `receiver`  a node's moves, and its sessions
`source/`, `target/`            the two ends of a guest's move
`images/`                       files, page by page
`link/`, `host/`                the way to the other node; QEMU and files on this one
`status`, `model/`              what users see; decisions and formats. Pure
==============================  ===================================================

Each node speaks NBD, the network block device protocol, with its own QEMU. Disks and memory cross
the link as one ordered, compressed stream that outlives sessions. So QEMU waits for no round trip
and sees no broken link, and the source can leave out the pages that the target has. One
confirmation at the end covers the whole stream.
"""
