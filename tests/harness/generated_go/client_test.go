// Uses the client that oapi-codegen writes into api/. test_generated_clients.py runs it.
package generated

import (
	"bytes"
	"encoding/json"
	"os"
	"reflect"
	"testing"

	"example.com/generated/api"
)

type object = map[string]any

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(t *testing.T, got, wanted any) {
	t.Helper()
	if !reflect.DeepEqual(got, wanted) {
		t.Fatalf("got %v, wanted %v", got, wanted)
	}
}

func newClient() *api.ClientWithResponses {
	return must(api.NewClientWithResponses(os.Getenv("NODE_URL")))
}

// write posts a body through one of its From methods, and returns the token.
func write[T any](t *testing.T, from func(*api.PostStateJSONBody, T) error, value T) *string {
	t.Helper()
	var body api.PostStateJSONBody
	check(t, from(&body, value), nil)
	answer := must(newClient().PostStateWithResponse(t.Context(), nil, api.PostStateJSONRequestBody(body)))
	if answer.JSON200 == nil {
		t.Fatalf("%s", answer.Body)
	}
	return new(must(answer.JSON200.AsWritten()).Token)
}

func change(t *testing.T, value api.Change) *string {
	t.Helper()
	return write(t, (*api.PostStateJSONBody).FromChange, value)
}

func read(t *testing.T, id string, token *string) *api.GetStateEntityResponse {
	params := &api.GetStateEntityParams{Token: token}
	return must(newClient().GetStateEntityWithResponse(t.Context(), id, params))
}

func list(t *testing.T, prefix string, token *string) (ids []string) {
	params := &api.GetStateParams{Prefix: &prefix, Token: token, Limit: new(10)}
	answer := must(newClient().GetStateWithResponse(t.Context(), params))
	check(t, answer.StatusCode(), 200)
	for lines := json.NewDecoder(bytes.NewReader(answer.Body)); lines.More(); {
		var entity api.Entity
		check(t, lines.Decode(&entity), nil)
		ids = append(ids, entity.Entity)
	}
	return ids
}

func TestALifetimeOutlastsAllButItsRemoval(t *testing.T) {
	const id = "hosts/a b?"
	change(t, api.Change{Entity: id, Document: &object{"old": true}, TtlS: new(float32(600))})
	change(t, api.Change{Entity: id, Document: &object{"rack": "r1"}})
	host := read(t, id, change(t, api.Change{Entity: id, Patch: &object{"/power": "on"}})).JSON200
	check(t, *host.Document, object{"rack": "r1", "power": "on"})
	check(t, host.TtlS, new(float32(600)))

	renewed := read(t, id, change(t, api.Change{Entity: id, TtlS: new(float32(900))})).JSON200
	check(t, renewed.Document, host.Document)
	check(t, renewed.TtlS, new(float32(900)))

	token := write(t, (*api.PostStateJSONBody).FromLifetimeRemoval, api.LifetimeRemoval{Entity: id})
	lasting := read(t, id, token).JSON200
	check(t, lasting.Document, host.Document)
	check(t, lasting.TtlS == nil, true)
}

func TestListsAndDeletes(t *testing.T) {
	check(t, list(t, "vms/", nil), []string(nil))
	var batch api.ChangeBatch
	for _, id := range []string{"vms/1", "vms/2", "vms/3"} {
		batch.Changes = append(batch.Changes, api.Change{Entity: id, Document: &object{}})
	}
	token := write(t, (*api.PostStateJSONBody).FromChangeBatch, batch)
	check(t, list(t, "vms/", token), []string{"vms/1", "vms/2", "vms/3"})

	token = write(t, (*api.PostStateJSONBody).FromDeletion, api.Deletion{Entity: "vms/1"})
	check(t, *read(t, "vms/1", token).JSON404.Absence, api.EntityAbsentErrorAbsence("deleted"))

	mixed := api.MixedBatch{Changes: make([]api.MixedBatch_Changes_Item, 2)}
	check(t, mixed.Changes[0].FromDeletion(api.Deletion{Entity: "vms/2"}), nil)
	check(t, mixed.Changes[1].FromChange(api.Change{Entity: "vms/4", Document: &object{}}), nil)
	token = write(t, (*api.PostStateJSONBody).FromMixedBatch, mixed)
	check(t, list(t, "vms/", token), []string{"vms/3", "vms/4"})
}

func TestConditions(t *testing.T) {
	etag := read(t, "disk", change(t, api.Change{Entity: "disk", Document: &object{}})).JSON200.Etag
	known := &api.GetStateEntityParams{IfNoneMatch: &etag}
	check(t, must(newClient().GetStateEntityWithResponse(t.Context(), "disk", known)).StatusCode(), 304)

	var body api.PostStateJSONBody
	check(t, body.FromChange(api.Change{Entity: "disk", Document: &object{}}), nil)
	absent := &api.PostStateParams{IfNoneMatch: new(api.Asterisk)}
	answer := must(newClient().PostStateWithResponse(t.Context(), absent, api.PostStateJSONRequestBody(body)))
	check(t, answer.JSON412.Error.Reason, "PreconditionFailed")
}

func TestAWatchDeliversLines(t *testing.T) {
	answer := must(newClient().GetWatch(t.Context(), &api.GetWatchParams{Prefix: new("watched")}))
	defer answer.Body.Close()
	change(t, api.Change{Entity: "watched", Document: &object{"n": "1"}})

	var line api.Watched
	check(t, json.NewDecoder(answer.Body).Decode(&line), nil)
	check(t, *line.Document, object{"n": "1"})
}

func TestKeys(t *testing.T) {
	for _, step := range []struct{ sent, stored any }{{"a", "a"}, {json.RawMessage("null"), nil}} {
		written := must(newClient().PostKvKeyWithResponse(t.Context(), "jobs/a", nil, api.KeyWrite{Value: step.sent}))
		check(t, written.StatusCode(), 200)
		check(t, must(newClient().GetKvKeyWithResponse(t.Context(), "jobs/a", nil)).JSON200.Value, step.stored)
	}
}
