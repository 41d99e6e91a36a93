// Command contract makes one call of the client for the contract tests in tests/system/web.
//
//	contract URL CALL JSON
//
// It prints each result as a line of JSON, and an error as its last line.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"example.com/dwcp"
)

type object = map[string]any

type arguments struct {
	Name     string
	Value    object
	Where    object
	Token    dwcp.Token
	IfAbsent bool `json:"if_absent"`
	Expected int64
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var given arguments
	err := json.Unmarshal([]byte(os.Args[3]), &given)
	if err == nil {
		err = call(ctx, &dwcp.Client{URL: os.Args[1], RetryFor: retryFor()}, os.Args[2], given)
	}
	if err != nil {
		show(object{"error": err.Error(), "is_outcome_unknown": errors.Is(err, dwcp.ErrOutcomeUnknown)})
		os.Exit(1)
	}
}

func retryFor() time.Duration {
	duration, _ := time.ParseDuration(os.Getenv("RETRY_FOR")) // 0 is the client's default
	return duration
}

func show(result any) { _ = json.NewEncoder(os.Stdout).Encode(result) }

func showUnless(err error, result any) error {
	if err == nil {
		show(result)
	}
	return err
}

func call(ctx context.Context, client *dwcp.Client, name string, given arguments) error {
	keys, filter := dwcp.NewKeys(client), dwcp.Filter{Prefix: given.Name, Where: given.Where}
	switch name {
	case "put":
		var options dwcp.WriteOptions
		if given.IfAbsent {
			options.If = dwcp.Absent()
		}
		token, err := client.WriteWith(ctx, dwcp.Change{Entity: given.Name, Document: given.Value}, options)
		return showUnless(err, object{"token": token})
	case "increment":
		token, err := client.Write(ctx, dwcp.Change{Entity: given.Name, Add: map[string]float64{"/n": 1}}, "")
		return showUnless(err, object{"token": token})
	case "get":
		entity, err := client.Get(ctx, given.Name, dwcp.ReadOptions{Token: given.Token})
		return showUnless(err, entity)
	case "query":
		for entity, err := range client.Query(ctx, filter, dwcp.QueryOptions{}) {
			if err := showUnless(err, entity); err != nil {
				return err
			}
		}
		return nil
	case "watch":
		stream, err := client.WatchQuery(ctx, filter, dwcp.FromStart)
		for err == nil {
			var entity dwcp.Entity
			entity, err = stream.Next()
			err = showUnless(err, entity)
		}
		return err
	case "swap":
		key, err := keys.CompareAndSwap(ctx, given.Name, given.Expected, given.Value, 0)
		return showUnless(err, object{"version": key.Version})
	case "scan":
		for key, err := range keys.Scan(ctx, given.Name) {
			if err := showUnless(err, object{"key": key.Key, "value": key.Value, "version": key.Version}); err != nil {
				return err
			}
		}
		return nil
	case "lock":
		lock, err := keys.Lock(ctx, given.Name, dwcp.LockOptions{TTL: time.Hour})
		if err != nil {
			return err
		}
		show(lock.Fence)
		<-ctx.Done()
		return lock.Unlock(context.Background())
	}
	return fmt.Errorf("CALL = %q: see the cases of this function", name)
}
