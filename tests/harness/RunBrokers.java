import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.Map;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;

/**
 * Runs many brokers in one JVM, which loads and compiles Kafka's code only once.
 *
 * <p>It takes tab-separated lines "format CLUSTER FILE", "start FILE" and "stop FILE", where
 * FILE holds a broker's settings. It answers each with "done", and ends with its input.
 */
public class RunBrokers {
    public static void main(String[] arguments) {
        Map<String, KafkaRaftServer> running = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        try {
            for (String line; (line = input.readLine()) != null; System.out.println("done")) {
                String[] words = line.split("\t");
                String file = words[words.length - 1];
                switch (words[0]) {
                    case "format" -> StorageTool.execute(
                            new String[] {"format", "-t", words[1], "-c", file}, System.out);
                    case "start" -> {
                        KafkaConfig config = KafkaConfig.fromProps(Utils.loadProps(file), false);
                        running.put(file, new KafkaRaftServer(config, Time.SYSTEM));
                        running.get(file).startup();
                    }
                    case "stop" -> running.remove(file).shutdown();
                    default -> throw new IllegalArgumentException(line);
                }
            }
        } catch (Throwable error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(0);
    }
}
