"""What operators ask of a region's mirror. The calls raise InvalidChangeError or LogError."""
