import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.UUID;
import java.util.function.Predicate;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.message.BinaryMessageDecoder;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.Change;
import org.openapitools.client.model.EntityRead;
import org.openapitools.client.model.PostStateRequest;

/** Writes an entity in two ways, reads it back, and follows it. Takes a node's URL and its Kafka. */
public class Example {
    static final String ID = "vms/50";
    static final int ATTEMPTS_MAX = 10;
    static final ObjectMapper JSON = new ObjectMapper();

    public static void main(String[] args) throws Exception {
        DefaultApi dwcp = connect(args[0]);
        String bootstrap = args[1];

        String token = write(dwcp, new Change().entity(ID).type("vm").add(Map.of("/boots", 1)));
        System.out.println("boots: " + read(dwcp, ID, token).getDocument().get("boots"));

        String region = dwcp.getFederation().getRegion();
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            token = produce(producer, region, ID, Map.of("/power", "on"));
        }
        Map<String, Object> document = read(dwcp, ID, token).getDocument();
        System.out.println("power: " + document.get("power"));

        var entities = follow(bootstrap, copy -> document.equals(copy.get(ID)));
        System.out.println("merged: " + new TreeMap<>(entities.get(ID)));
    }

    static DefaultApi connect(String url) {
        var client = new ApiClient();
        client.updateBaseUri(url);
        // Java would wait for ever. A node itself waits up to 5 s for a token.
        client.setReadTimeout(Duration.ofSeconds(15));
        return new DefaultApi(client);
    }

    /** Writes over HTTP, and returns the token. All attempts share a key, so the change counts once. */
    static String write(DefaultApi dwcp, Change change) throws ApiException, InterruptedException {
        var request = new PostStateRequest(change);
        String idempotencyKey = UUID.randomUUID().toString();
        for (int attempt = 1; ; attempt++) {
            try {
                return dwcp.postState(request, null, null, idempotencyKey, null, null).getWritten().getToken();
            } catch (ApiException error) {
                if (!isPassing(error) || attempt == ATTEMPTS_MAX) {
                    throw error;
                }
                Thread.sleep(200L * attempt);
            }
        }
    }

    /** Tells whether no answer came, or the node or its proxy is unavailable for now. */
    static boolean isPassing(ApiException error) {
        return error.getCause() instanceof IOException || List.of(429, 502, 503, 504).contains(error.getCode());
    }

    /** Reads an entity that is at least as new as the token. */
    static EntityRead read(DefaultApi dwcp, String id, String token) throws ApiException {
        return dwcp.getStateEntity(id, token, null, null, null, null, null);
    }

    /** Patches an entity through the Kafka of `region`, and returns the token. */
    static String produce(KafkaProducer<String, String> producer, String region, String id, Map<String, ?> patch)
            throws Exception {
        String change = JSON.writeValueAsString(Map.of("entity", id, "patch", patch));
        var stored = producer.send(new ProducerRecord<>("dwcp.state", id, change)).get();
        return stored.partition() + "." + region + "." + (stored.offset() + 1);
    }

    /** Keeps a copy of all documents by id, and returns it once `isDone`. A service would go on. */
    static Map<String, Map<?, ?>> follow(String bootstrap, Predicate<Map<String, ?>> isDone) throws IOException {
        Schema schema = new Schema.Parser().parse(Example.class.getResourceAsStream("/dwcp.MergedEntity.avsc"));
        var decoder = new BinaryMessageDecoder<GenericRecord>(GenericData.get(), schema);
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", bootstrap,
                "isolation.level", "read_committed",
                "auto.offset.reset", "earliest",
                "allow.auto.create.topics", false);
        Map<String, Map<?, ?>> entities = new HashMap<>();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new ByteArrayDeserializer())) {
            // No group: a copy in memory needs every partition, from its start.
            consumer.assign(consumer.partitionsFor("dwcp.merged").stream()
                    .map(info -> new TopicPartition(info.topic(), info.partition()))
                    .toList());
            while (!isDone.test(entities)) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    if (record.value() == null) {
                        entities.remove(record.key());
                    } else {
                        String document = decoder.decode(record.value()).get("document").toString();
                        entities.put(record.key(), JSON.readValue(document, Map.class));
                    }
                }
            }
        }
        return entities;
    }
}
