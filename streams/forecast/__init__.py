"""PBA, Predictive Bandwidth Allocation: forecasts what a link will carry in the next seconds."""
