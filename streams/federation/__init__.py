"""Regions that belong together, and how they come and go.

==============  ====================================================================
module          holds
==============  ====================================================================
`peers`         who the other regions are: the configuration, and what commands said
`problems`      warnings about regions and addresses that the configuration does not list
`io.senders`    a sender for each address and node of each peer, while they come and go
==============  ====================================================================
"""
