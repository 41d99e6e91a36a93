"""The formats that `connectors.encryption` writes."""
