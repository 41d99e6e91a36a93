//go:build live

package dwcpraft

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"example.com/dwcp"
)

func TestTheManualsProgramFailsOverAndBack(t *testing.T) {
	t.Parallel()
	page := must(os.ReadFile("../../../docs/services/raft.md"))
	source := regexp.MustCompile("(?s)```go\n(package main.*?)```").FindSubmatch(page)[1]
	program := filepath.Join(t.TempDir(), "counter")
	check(t, os.WriteFile(program+".go", source, 0o600))
	run := func(name string, arguments ...string) string {
		output, err := exec.Command(name, arguments...).CombinedOutput()
		t.Logf("%s", output)
		check(t, err)
		return string(output)
	}
	run("go", "build", "-o", program, program+".go")
	for total, region := range []string{"east", "west", "east"} {
		restores := total > 0
		if restores {
			eventually(t, "the takeover", func() bool {
				_, err := client(region).Promote(t.Context(), "counter", dwcp.PromoteOptions{})
				return err == nil
			})
		}
		output := run(program, "-url", client(region).URL, fmt.Sprint("-restore=", restores))
		if want := fmt.Sprintln("confirmed by another region:", total+1); !strings.Contains(output, want) {
			t.Fatalf("want %q", want)
		}
	}
}
