"""How state reaches every region of a connected federation; see docs/state/federation.md.

===================  ===============================================================
module               holds
===================  ===============================================================
`directory`          which regions exist, and whom they link with
`origins`            whose changes the guarantees wait for
`routes`             where each origin's log is read from
`subscription`       which replica records a neighbour gets next
`io.exchange`        the node's task that ties these together
`io.sender`          the channel that sends our log, and those that we forward
`io.receiver`        the channel that receives them
`io.tunnels`         conversations with regions that are not neighbours
===================  ===============================================================
"""
