"""The idempotent and transactional producers."""
