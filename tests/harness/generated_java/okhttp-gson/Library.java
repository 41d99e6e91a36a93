import java.lang.reflect.Type;
import org.openapitools.client.ApiClient;
import org.openapitools.client.JSON;
import org.openapitools.client.api.DefaultApi;

/** What differs in the client of the generator's default library. */
class Library {
    static DefaultApi connect(String url) {
        return new DefaultApi(new ApiClient().setBasePath(url));
    }

    static String rewrite(String json, Type type) {
        return JSON.serialize(JSON.deserialize(json, type));
    }
}
