import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.TreeSet;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.connect.mirror.Heartbeat;
import org.apache.kafka.connect.mirror.RemoteClusterUtils;

/** Prints what Kafka's own classes find. Arguments: source alias, group, then key=value settings. */
public class AskMirrorClient {
    private static final Duration TIMEOUT = Duration.ofSeconds(60);

    public static void main(String[] arguments) throws Exception {
        String alias = arguments[0];
        Map<String, Object> settings = new HashMap<>();
        for (int index = 2; index < arguments.length; index++) {
            String[] pair = arguments[index].split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        System.out.println("upstream " + new TreeSet<>(RemoteClusterUtils.upstreamClusters(settings)));
        System.out.println("hops " + RemoteClusterUtils.replicationHops(settings, alias));
        for (String topic : RemoteClusterUtils.checkpointTopics(settings)) {
            System.out.println("checkpoints " + topic);
        }
        RemoteClusterUtils.translateOffsets(settings, alias, arguments[1], TIMEOUT).forEach(
            (partition, commit) -> System.out.println(
                "offset " + partition + " " + commit.offset() + " " + commit.metadata()));
        for (String topic : RemoteClusterUtils.heartbeatTopics(settings)) {
            Heartbeat heartbeat = Heartbeat.deserializeRecord(lastRecord(settings, topic));
            System.out.println("heartbeat " + topic + " " + heartbeat.sourceClusterAlias() + "->"
                + heartbeat.targetClusterAlias());
        }
    }

    private static ConsumerRecord<byte[], byte[]> lastRecord(Map<String, Object> settings, String topic) {
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
            var partitions = java.util.List.of(new TopicPartition(topic, 0));
            consumer.assign(partitions);
            consumer.seek(partitions.get(0), consumer.endOffsets(partitions).get(partitions.get(0)) - 1);
            return consumer.poll(TIMEOUT).iterator().next();
        }
    }
}
