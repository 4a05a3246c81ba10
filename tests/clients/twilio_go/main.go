// Calls every Event Streams operation with Twilio's Go library. See twilio_libraries.py for the environment.
package main

import (
	"errors"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/twilio/twilio-go/client"
	events "github.com/twilio/twilio-go/rest/events/v1"
)

const sent = "com.twilio.messaging.message.sent"

// toNode sends requests to the node, because the library has no setting for the base URL.
type toNode struct{ base *url.URL }

func (node toNode) RoundTrip(request *http.Request) (*http.Response, error) {
	request = request.Clone(request.Context())
	request.URL.Scheme, request.URL.Host, request.Host = node.base.Scheme, node.base.Host, node.base.Host
	return http.DefaultTransport.RoundTrip(request)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(condition bool) {
	if !condition {
		panic("check failed")
	}
}

func main() {
	token := os.Getenv("TOKEN")
	// The library rejects passwords that contain underscores.
	secret := token[strings.LastIndex(token, "_")+1:]
	api := events.NewApiServiceWithClient(&client.Client{
		Credentials: client.NewCredentials(os.Getenv("KEY_ID"), secret),
		HTTPClient:  &http.Client{Transport: toNode{must(url.Parse(os.Getenv("NODE_URL")))}},
	})

	types := must(api.ListEventType(nil))
	check(len(types) > 2 && len(must(api.ListEventType(new(events.ListEventTypeParams).SetPageSize(2)))) == len(types))
	schema := *must(api.FetchEventType(sent)).SchemaId
	latest := must(api.FetchSchema(schema)).LatestVersion
	check(len(must(api.ListSchemaVersion(schema, nil))) == latest)
	check(must(api.FetchSchemaVersion(schema, 1)).SchemaVersion == 1)

	hook := map[string]any{"destination": os.Getenv("RECEIVER_URL"), "method": "POST", "batch_events": nil}
	newSink := new(events.CreateSinkParams).SetDescription("Go").SetSinkType("webhook").SetSinkConfiguration(hook)
	sink := *must(api.CreateSink(newSink)).Sid
	must(api.UpdateSink(sink, new(events.UpdateSinkParams).SetDescription("Renamed")))
	check(*must(api.FetchSink(sink)).Description == "Renamed")
	check(*must(api.CreateSinkTest(sink)).Result == "submitted")
	check(*must(api.CreateSinkValidate(sink, new(events.CreateSinkValidateParams).SetTestId("1"))).Result == "valid")

	newSubscription := new(events.CreateSubscriptionParams).SetDescription("Go").SetSinkSid(sink)
	subscription := *must(api.CreateSubscription(newSubscription.SetTypes([]any{map[string]any{"type": sent}}))).Sid
	must(api.UpdateSubscription(subscription, new(events.UpdateSubscriptionParams).SetDescription("Renamed")))
	check(*must(api.FetchSubscription(subscription)).Description == "Renamed")
	check(len(must(api.ListSubscription(new(events.ListSubscriptionParams).SetSinkSid(sink)))) == 1)
	check(len(must(api.ListSink(new(events.ListSinkParams).SetInUse(true)))) == 1)

	must(api.CreateSubscribedEvent(subscription, new(events.CreateSubscribedEventParams).SetType("bare")))
	must(api.UpdateSubscribedEvent(subscription, sent, new(events.UpdateSubscribedEventParams).SetSchemaVersion(1)))
	check(must(api.FetchSubscribedEvent(subscription, sent)).SchemaVersion == 1)
	check(len(must(api.ListSubscribedEvent(subscription, nil))) == 2)
	check(api.DeleteSubscribedEvent(subscription, "bare") == nil)

	var inUse *client.TwilioRestError
	check(errors.As(api.DeleteSink(sink), &inUse) && inUse.Code == 91007)
	check(api.DeleteSubscription(subscription) == nil && api.DeleteSink(sink) == nil)

	validator := client.NewRequestValidator(token)
	check(validator.ValidateBody(os.Getenv("SIGNED_URL"), []byte(os.Getenv("SIGNED_BODY")), os.Getenv("SIGNATURE")))
}
