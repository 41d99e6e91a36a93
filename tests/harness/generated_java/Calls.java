import java.nio.file.Files;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.*;

/** Calls a node through a generated client. Takes its URL, and the names of the methods to run. */
class Calls {
    static final long BIG = (1L << 53) + 1;
    static DefaultApi api;

    public static void main(String[] args) throws Exception {
        api = Library.connect(args[0]);
        for (String name : Arrays.copyOfRange(args, 1, args.length)) {
            Calls.class.getDeclaredMethod(name).invoke(null);
        }
    }

    static void entities() throws Exception {
        for (String id : List.of("hosts/a b?+%2F#", "hosts//b/", "hosts/z\u00fcrich")) {
            post(new PostStateRequest(new Change().entity(id).document(Map.of("rack", "r1"))));
            EntityRead host = written(new Change().entity(id).patch(Map.of("/power", "on")));
            check(host.getDocument(), Map.of("rack", "r1", "power", "on"));
            check(Math.abs(host.getVersion().getWallMs() - System.currentTimeMillis()) < 600_000, true);
        }
    }

    static void text() throws Exception {
        Map<String, Object> document = Map.of("city", "Z\u00fcrich \ud83c\udf0d");
        EntityRead read = written(new Change().entity("k\u00f6ln").document(document));
        check(read.getEntity(), "k\u00f6ln");
        check(read.getDocument(), document);
    }

    static void lists() throws Exception {
        var batch = new ChangeBatch();
        for (String id : List.of("vms/1", "vms/2", "vms/3")) {
            batch.addChangesItem(new Change().entity(id).document(Map.of()));
        }
        String token = post(new PostStateRequest(batch));
        var lines = api.getState(token, null, null, "vms/", null, null, null, null, null, null, null, null);
        check(Files.readAllLines(lines.toPath()).size(), 3);
        check(lines.delete(), true);
    }

    static void errors() throws Exception {
        var put = new PostStateRequest(new Change().entity("disk").document(Map.of()));
        String etag = read("disk", post(put)).getEtag();
        api.postState(put, null, null, "key-1", etag, null);
        checkRefusal(() -> api.postState(put, null, null, "key-2", etag, null), 412, "PreconditionFailed");
        checkRefusal(() -> read("absent", null), 404, "NotFound");
        checkRefusal(() -> read("disk", "no token"), 400, "InvalidChange");
    }

    static void keys() throws Exception {
        Key lock = api.postKvKey("jobs/a", new KeyWrite().value("a").ttlMs(60_000L), null, null, null, null);
        api.postKvKey("jobs/a", new KeyWrite().renew(lock.getVersion()).ttlMs(60_000L), null, null, null, null);
        check(api.getKvKey("jobs/a", null, null, null).getValue(), "a");
    }

    static void numbersInDocuments() throws Exception {
        Map<String, Object> document = Map.of("id", BIG, "in", Map.of("list", List.of(-BIG, 4, 0.5)));
        check(written(new Change().entity("numbers").document(document)).getDocument(), document);
    }

    static void nulls() throws Exception {
        Map<String, Object> nothing = Collections.singletonMap("host", null);
        for (var document : List.of(nothing, Map.<String, Object>of("in", nothing, "list", List.of(nothing)))) {
            check(written(new Change().entity("nulls").document(document)).getDocument(), document);
        }
        var patch = new Change().entity("patched").patch(Collections.singletonMap("/host", null));
        check(written(patch).getDocument(), nothing);

        api.postKvKey("jobs/b", new KeyWrite().value(nothing), null, null, null, null);
        check(api.getKvKey("jobs/b", null, null, null).getValue(), nothing);
        api.postKvKey("jobs/b", new KeyWrite().value(null), null, null, null, null);
        check(api.getKvKey("jobs/b", null, null, null).getValue(), null);

        String token = post(new PostStateRequest(new Deletion().entity("nulls")));
        checkRefusal(() -> read("nulls", token), 404, "NotFound");
    }

    static String post(PostStateRequest request) throws ApiException {
        return api.postState(request, null, null, null, null, null).getWritten().getToken();
    }

    static EntityRead read(String id, String token) throws ApiException {
        return api.getStateEntity(id, token, null, null, 5L, null, null);
    }

    static EntityRead written(Change change) throws ApiException {
        return read(change.getEntity(), post(new PostStateRequest(change)));
    }

    static void check(Object got, Object wanted) {
        if (!Objects.equals(got, wanted)) {
            throw new AssertionError("got " + got + ", wanted " + wanted);
        }
    }

    static void checkRefusal(Callable<?> call, int status, String reason) throws Exception {
        try {
            throw new AssertionError("got " + call.call());
        } catch (ApiException error) {
            check(error.getCode(), status);
            check(error.getResponseBody().contains('"' + reason + '"'), true);
        }
    }
}
