"""What operators see: the rows of status, time to catch up, and readiness for a failover."""
