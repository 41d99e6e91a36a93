"""Moves images and running guests to another region's node.

Start with `model/phases.py`. Each row imports only from those below it.

==============================  ===================================================
`channel`, `mover`, `receiver`  a node's moves, and its sessions
`source/`, `target/`            the two ends of a guest's move
`images/`                       files, page by page
`link/`, `host/`                the way to the other node; QEMU and files on this one
`status`, `model/`              what users see; decisions and formats. Pure
==============================  ===================================================
"""
