"""A configuration with all that `compliance` requires."""

FILES = {"ca": "ca.pem", "cert": "a.pem", "key": "a.key"}
WHOLE = {
    "region": "eu-west",
    "compliance": True,
    "peers": {"us-east": "10.0.0.1:7400"},
    "link": {"tls": FILES},
    "web": {"tls": FILES},
    "kafka": {"client": {"security_protocol": "SSL"}},
    "encryption": {"keys": "keys.json", "key_spaces": ["patients"]},
    "residency": {"key_spaces": {"patients": []}},
}
