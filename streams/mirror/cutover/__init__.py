"""What promotions, reversals and cutovers record and check; `admin` carries them out."""
