"""HDE, Hierarchical Delta Encoding: lossless compression of what links carry.

::

    flow      what a session uses: units one after the other, and the rule that chooses
    window    one zstd window per flow
    keyed     edits of each entity's last text, through the window;  kernel/: the work, in C too
    delta     typed differences to what both ends remember, through the window
    changes   a unit's Avro as rows of text;  leaves: a text as pieces and leaves
    node_memory  how much each flow may remember
    numbers   many integers to few bytes
    blob      one object against an old copy
    unit      the header that all of them write;  account: what units were
"""
