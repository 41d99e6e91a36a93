import io.debezium.config.Configuration;
import io.debezium.relational.history.SchemaHistoryListener;
import io.debezium.storage.kafka.history.KafkaSchemaHistory;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/**
 * Uses Debezium's schema history. Arguments: bootstrap servers, topic, number of empty polls after
 * which recovery fails, then steps: `recover` prints all statements, any other is appended.
 */
public class UseSchemaHistory extends KafkaSchemaHistory {
    public static void main(String[] arguments) throws Exception {
        Configuration settings = Configuration.create()
            .with(BOOTSTRAP_SERVERS, arguments[0])
            .with(TOPIC, arguments[1])
            .with(RECOVERY_POLL_ATTEMPTS, arguments[2])
            .with(NAME, "schema-history")
            // Each poll asks for the end offset, and that request waits behind an empty fetch.
            .with(CONFIGURATION_FIELD_PREFIX_STRING + "consumer.fetch.max.wait.ms", 20)
            .build();
        UseSchemaHistory history = new UseSchemaHistory();
        history.configure(settings, null, SchemaHistoryListener.NOOP, true);
        history.start();
        for (String step : List.of(arguments).subList(3, arguments.length)) {
            if (step.equals("recover")) {
                List<String> statements = new ArrayList<>();
                history.recoverRecords(entry -> statements.add(entry.document().getString("ddl")));
                System.out.println(String.join(" ", statements));
            } else {
                history.record(Map.of("server", "shop"), Map.of("step", step), "shop", step);
            }
        }
        history.stop();
    }
}
