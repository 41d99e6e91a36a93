//go:build live

package dwcptest_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"testing"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/dwcptest"
)

func TestLiveCut(t *testing.T) {
	for _, name := range []string{"first", "second"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			writeDuringACut(t, dwcptest.Start(t))
		})
	}
}

func writeDuringACut(t *testing.T, regions *dwcptest.Regions) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	config := dwcp.ProducerConfig{Brokers: []string{regions.East.Bootstrap}, Name: "test"}
	producer, err := dwcp.NewProducer(ctx, config)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()

	regions.Cut(t)
	token, err := producer.Send(ctx, dwcp.Change{Entity: "vm-17", Document: map[string]any{"n": 1}})
	if err != nil {
		t.Fatal(err)
	}
	written := dwcp.ReadOptions{Token: token}
	if _, err := regions.East.Client().Get(ctx, "vm-17", written); err != nil {
		t.Fatal(err)
	}
	brief, cancelBrief := context.WithTimeout(ctx, 3*time.Second)
	defer cancelBrief()
	if _, err := regions.West.Client().Get(brief, "vm-17", written); err == nil {
		t.Fatal("the write has crossed the cut")
	}

	regions.Heal(t)
	if _, err := regions.West.Client().Get(ctx, "vm-17", written); err != nil {
		t.Fatal(err)
	}
}

// TestLiveHang is ended by tests/system/programs/test_temporary_regions.py.
func TestLiveHang(t *testing.T) {
	switch os.Getenv("DWCPTEST_HANG") {
	case "":
		t.Skip("it never ends by itself")
	case "registry":
		if regions := dwcptest.Start(t, dwcptest.WithRegistry()); regions.West.Registry == "" {
			t.Fatal("no registry")
		}
	default:
		dwcptest.Start(t)
	}
	fmt.Println("started")
	io.Copy(io.Discard, os.Stdin)
	go panic("as -timeout does, from a goroutine that runs no cleanups")
	select {}
}
