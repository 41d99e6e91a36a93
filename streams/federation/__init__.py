"""Regions that belong together, and how they come and go. Start with `io.membership`.

====================  ====================================================================
module                holds
====================  ====================================================================
`io.membership`       all regions, their standing and their rules, as one node knows them
`peers`               whom our region links with: the configuration, and what commands said
`directory`           what each region says about itself; `io.directory_store` stores it
`entry_map`           merges the directory's entries, by the package `crdts`
`standings`           whether a region is active, has left or is evicted
`departures`          why a known region has no link with ours
`gaps`                what residency rules have kept from our region
`problems`            regions and addresses that the configuration does not list
`io.senders`          a sender for each address and node of each peer, while they come and go
====================  ====================================================================
"""
