"""What the calls of `admin` and the mirror's pages return. OpenAPI shows these types."""
