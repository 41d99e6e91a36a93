"""Resources that regions lend to each other."""
