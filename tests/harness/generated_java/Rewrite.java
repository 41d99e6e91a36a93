import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import org.openapitools.client.api.DefaultApi;

/** Replaces each line "OPERATION JSON" of a file with what the operation's model keeps of it. */
class Rewrite {
    public static void main(String[] args) throws Exception {
        var rewritten = new ArrayList<String>();
        for (String line : Files.readAllLines(Path.of(args[0]))) {
            String[] parts = line.split(" ", 2);
            var method = Arrays.stream(DefaultApi.class.getMethods())
                    .filter(candidate -> candidate.getName().equals(parts[0]))
                    .findAny()
                    .orElseThrow();
            rewritten.add(Library.rewrite(parts[1], method.getGenericReturnType()));
        }
        Files.write(Path.of(args[0]), rewritten);
    }
}
