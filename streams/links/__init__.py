"""Sessions with the nodes of other regions. Features use them through channels.

===================  ===============================================================
module               holds
===================  ===============================================================
`channel`            how a feature sends and receives
`status`             what is known of each link
`addresses`          which address a node announces, and where a peer looks for it
`reach`              which partitions and nodes have no session
`shaping`            rate of a peer's sessions, and shares of the classes of traffic
`baselines`          what both ends hold before a session begins
`io.dialler`         reaches one address or node of a peer, again and again
`io.learned`         chooses the nodes that need a sender besides the listed addresses
`io.outbound`        the end of a session that dialled, and sends units
`io.listener`        lets peers in
`io.inbound`         the end of a session that receives units
`io.callers`         gets connections from a peer that dials in
`io.callbacks`       dials them, at that peer
`io.tunnels`         conversations with any region, hop by hop; `tunnel` is their type
`io.queries`         questions and replies over a session
`io.region_queries`  the same through a tunnel
===================  ===============================================================
"""
