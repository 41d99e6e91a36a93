"""ITP, Intelligent Task Partitioning: places tasks in regions so that little crosses the WAN."""
