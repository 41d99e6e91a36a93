"""The types of the answers that services read; `streams.web.openapi` derives schemas from them.

Class names and docstrings are published. pydantic needs the `TypedDict` of `typing_extensions`
before Python 3.12.
"""
