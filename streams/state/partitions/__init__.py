"""A node's partitions of the state.

    owning/     takes a partition over, keeps it, and hands it on
    applying/   brings its records into order, and applies them to its entities
    appending/  writes to its logs, exactly once

Each folder uses only those below it. The modules beside them are what all three share.

A partition's *owner* is the node that it is assigned to. A *recovery* loads its snapshot, and
replays the logs from there.
"""
