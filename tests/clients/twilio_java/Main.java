import static java.lang.System.getenv;

import com.twilio.Twilio;
import com.twilio.exception.ApiException;
import com.twilio.http.*;
import com.twilio.rest.events.v1.*;
import com.twilio.rest.events.v1.schema.SchemaVersion;
import com.twilio.rest.events.v1.sink.*;
import com.twilio.rest.events.v1.subscription.SubscribedEvent;
import com.twilio.security.RequestValidator;
import java.util.List;
import java.util.Map;
import java.util.stream.StreamSupport;

/** Calls every Event Streams operation with Twilio's Java library. See twilio_libraries.py for the environment. */
public class Main {
    static final String SENT = "com.twilio.messaging.message.sent";

    /** Sends requests to the node, because the library has no setting for the base URL. */
    static class ToNode extends NetworkHttpClient {
        @Override
        public Response makeRequest(Request original) {
            var url = original.getUrl().replace("https://events.twilio.com", getenv("NODE_URL"));
            var request = new Request(original.getMethod(), url);
            request.setAuth(getenv("ACCOUNT"), getenv("TOKEN"));
            request.setContentType(original.getContentType());
            request.getHeaderParams().putAll(original.getHeaderParams());
            request.getQueryParams().putAll(original.getQueryParams());
            request.getPostParams().putAll(original.getPostParams());
            return super.makeRequest(request);
        }
    }

    static void check(boolean condition) {
        if (!condition) throw new AssertionError();
    }

    static long count(Iterable<?> items) {
        return StreamSupport.stream(items.spliterator(), false).count();
    }

    public static void main(String[] arguments) throws Exception {
        var client = new TwilioRestClient.Builder(getenv("ACCOUNT"), getenv("TOKEN")).httpClient(new ToNode());
        Twilio.setRestClient(client.build());

        var types = count(EventType.reader().read());
        check(types > 2 && count(EventType.reader().pageSize(2).read()) == types);
        var schema = EventType.fetcher(SENT).fetch().getSchemaId();
        check(count(SchemaVersion.reader(schema).read()) == Schema.fetcher(schema).fetch().getLatestVersion());
        check(SchemaVersion.fetcher(schema, 1).fetch().getDateCreated() != null);

        var hook = Map.of("destination", getenv("RECEIVER_URL"), "method", "POST", "batch_events", false);
        var sink = Sink.creator("Java", hook, Sink.SinkType.WEBHOOK).create().getSid();
        check(Sink.updater(sink, "Renamed").update().getDescription().equals("Renamed"));
        check(Sink.fetcher(sink).fetch().getStatus() == Sink.Status.ACTIVE);
        check(SinkTest.creator(sink).create().getResult().equals("submitted"));
        check(SinkValidate.creator(sink, "1").create().getResult().equals("valid"));

        var subscription = Subscription.creator("Java", sink, List.<Object>of(Map.of("type", SENT))).create().getSid();
        Subscription.updater(subscription).setDescription("Renamed").update();
        check(Subscription.fetcher(subscription).fetch().getDescription().equals("Renamed"));
        check(count(Subscription.reader().setSinkSid(sink).read()) == 1);
        check(count(Sink.reader().setInUse(true).read()) == 1);

        check(SubscribedEvent.creator(subscription, "bare").create().getSchemaVersion() == 0);
        SubscribedEvent.updater(subscription, SENT).setSchemaVersion(1).update();
        check(SubscribedEvent.fetcher(subscription, SENT).fetch().getSchemaVersion() == 1);
        check(count(SubscribedEvent.reader(subscription).read()) == 2);
        check(SubscribedEvent.deleter(subscription, "bare").delete());

        try {
            Sink.deleter(sink).delete();
            check(false);
        } catch (ApiException inUse) {
            check(inUse.getCode() == 91007);
        }
        check(Subscription.deleter(subscription).delete() && Sink.deleter(sink).delete());

        var validator = new RequestValidator(getenv("TOKEN"));
        check(validator.validate(getenv("SIGNED_URL"), getenv("SIGNED_BODY"), getenv("SIGNATURE")));
    }
}
