"""Certificates for links and clients, and the authority that signs them."""
