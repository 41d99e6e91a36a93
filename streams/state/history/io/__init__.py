"""The parts of the history that use Kafka."""
