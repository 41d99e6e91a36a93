"""The operations of the HTTP API, with the types of their requests and answers.

Every node describes all of them, so these modules import neither aiohttp nor a feature's I/O.
Class names and docstrings are published. pydantic needs the `TypedDict` of `typing_extensions`
before Python 3.12.
"""
