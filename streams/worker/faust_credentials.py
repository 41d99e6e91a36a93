"""How Faust's own clients get into Kafka: the settings of aiokafka in Faust's words."""

from collections.abc import Mapping
from typing import Any

import faust
from faust.auth import GSSAPICredentials, OAuthCredentials, SASLCredentials, SSLCredentials


def use_credentials(app: faust.App, client: Mapping[str, Any]) -> None:
    """Give the app's consumer and producer what `client` says; before the app starts.

    Args:
        app: The app.
        client: aiokafka's settings, as `KafkaLog` takes them.
    """
    if "client_id" in client:
        app.conf.broker_client_id = client["client_id"]
    if idle_ms := client.get("connections_max_idle_ms"):
        app.conf.consumer_connections_max_idle_ms = idle_ms
        app.conf.producer_connections_max_idle_ms = idle_ms
    protocol, context = client.get("security_protocol", "PLAINTEXT"), client.get("ssl_context")
    mechanism = client["sasl_mechanism"] if protocol.startswith("SASL") else None
    if mechanism == "OAUTHBEARER":
        app.conf.broker_credentials = OAuthCredentials(
            oauth_cb=client["sasl_oauth_token_provider"], ssl_context=context
        )
    elif mechanism == "GSSAPI":
        app.conf.broker_credentials = GSSAPICredentials(
            kerberos_service_name=client["sasl_kerberos_service_name"], ssl_context=context
        )
    elif mechanism is not None:
        app.conf.broker_credentials = SASLCredentials(
            username=client["sasl_plain_username"],
            password=client["sasl_plain_password"],
            mechanism=mechanism,
            ssl_context=context,
        )
    elif protocol == "SSL":
        app.conf.broker_credentials = SSLCredentials(context)
