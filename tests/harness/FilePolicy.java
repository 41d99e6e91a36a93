import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/** Refuses a topic if a line of a file, a regular expression, matches "TOPIC SETTING=VALUE". */
public class FilePolicy implements CreateTopicPolicy {
    private Path rules;

    @Override
    public void configure(Map<String, ?> settings) {
        rules = Path.of(settings.get("file.policy.rules").toString());
    }

    @Override
    public void validate(RequestMetadata request) {
        check(request.topic(), "replication.factor", request.replicationFactor());
        request.configs().forEach((name, value) -> check(request.topic(), name, value));
    }

    private void check(String topic, String name, Object value) {
        try {
            if (Files.readAllLines(rules).stream().anyMatch((topic + " " + name + "=" + value)::matches)) {
                throw new PolicyViolationException("not in your plan"); // which setting, it does not say
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    @Override
    public void close() {}
}
