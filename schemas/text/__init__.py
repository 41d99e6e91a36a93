"""Text as editors and spreadsheets save it: encodings, tables, JSON and YAML, all bounded."""
