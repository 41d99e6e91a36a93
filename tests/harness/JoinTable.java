import java.util.HexFormat;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.KTable;

/** Prints KEY=HEX for the row that each record finds. Arguments: BOOTSTRAP STREAM TABLE RECORD_COUNT. */
public class JoinTable {
    public static void main(String[] arguments) throws Exception {
        Properties settings = new Properties();
        settings.put("application.id", "join");
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("isolation.level", "read_committed");
        settings.put("default.key.serde", Serdes.LongSerde.class);
        settings.put("default.value.serde", Serdes.ByteArraySerde.class);
        settings.put("state.dir", java.nio.file.Files.createTempDirectory("join").toString());
        CountDownLatch unjoined = new CountDownLatch(Integer.parseInt(arguments[3]));
        StreamsBuilder builder = new StreamsBuilder();
        KTable<Long, byte[]> table = builder.table(arguments[2]);
        builder.<Long, byte[]>stream(arguments[1])
            .repartition() // so that Java's own partitioner places each record
            .leftJoin(table, (record, row) -> row == null ? "" : HexFormat.of().formatHex(row))
            .foreach((key, row) -> {
                System.out.println(key + "=" + row);
                unjoined.countDown();
            });
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        streams.setStateListener((state, previous) -> {
            if (state == KafkaStreams.State.ERROR) {
                Runtime.getRuntime().halt(1);
            }
        });
        streams.start();
        unjoined.await();
        streams.close();
    }
}
