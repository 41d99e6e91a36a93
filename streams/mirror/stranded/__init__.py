"""The records that a lost region never mirrored, and what a failback does with them.

After `reverse`, a partition has these parts. Kafka cannot truncate a log, so all of them stay:

    home:      shared | stranded | written during the outage | appended
    survivor:  shared |            written during the outage | appended

A failback appends only in the survivor, and the mirror takes those records home. Both logs then
end alike, so compacted topics are equal tables, and a group can pass over the stranded records.
A producer that writes at home meanwhile strands more records: see `stray_writes`.
"""
