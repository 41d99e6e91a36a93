package dwcp

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestATimedPutIsRetriedWithoutAKey(t *testing.T) {
	var hasKey []bool
	node := httptest.NewServer(http.HandlerFunc(func(answer http.ResponseWriter, request *http.Request) {
		if hasKey = append(hasKey, request.Header.Get("Idempotency-Key") != ""); len(hasKey)%2 == 1 {
			answer.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprint(answer, `{"error": {"reason": "OutcomeUnknown"}}`)
			return
		}
		fmt.Fprint(answer, `{"token": "t"}`)
	}))
	defer node.Close()
	client := &Client{URL: node.URL}
	for _, change := range []Change{{Entity: "vm", Document: object{}}, {Entity: "vm", Patch: object{"/n": 1}}} {
		if _, err := client.SubmitTimed(t.Context(), change.At(time.Now()), WriteOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	if fmt.Sprint(hasKey) != "[false false true true]" {
		t.Fatalf("the attempts of a put and of a patch had a key: %v", hasKey)
	}
}
