"""The source's end: lists topics, fetches batches, ships them, and reports lag."""
