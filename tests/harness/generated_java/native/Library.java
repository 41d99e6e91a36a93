import java.lang.reflect.Type;
import org.openapitools.client.ApiClient;
import org.openapitools.client.api.DefaultApi;

/** What differs in the client of `--library native`. */
class Library {
    static DefaultApi connect(String url) {
        var client = new ApiClient();
        client.updateBaseUri(url);
        return new DefaultApi(client);
    }

    static String rewrite(String json, Type type) throws Exception {
        var mapper = ApiClient.createDefaultObjectMapper();
        return mapper.writeValueAsString(mapper.readValue(json, mapper.constructType(type)));
    }
}
