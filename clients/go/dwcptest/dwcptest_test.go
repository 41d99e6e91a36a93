//go:build unix

package dwcptest_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"example.com/dwcp/dwcptest"
)

// install puts a dwcp on the PATH that prints an answer, waits for the end of its input, and only
// then writes its arguments to the returned file.
func install(t *testing.T, answer string) string {
	folder := t.TempDir()
	script := fmt.Sprintf("#!/bin/sh\necho '%s'\nread _\necho \"$@\" >\"$0.ended\"\n", answer)
	if err := os.WriteFile(filepath.Join(folder, "dwcp"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", folder)
	return filepath.Join(folder, "dwcp.ended")
}

func TestRegionsAreCutAndHealedAndEndWithTheTest(t *testing.T) {
	var switches []string
	downAnswers := 0
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		state := "up"
		if r.URL.Path == "/demo/links" {
			body, _ := io.ReadAll(r.Body)
			switches, downAnswers = append(switches, string(body)), 2
		} else if downAnswers > 0 {
			state, downAnswers = "connecting", downAnswers-1
		}
		fmt.Fprintf(w, `{"is_ready": true, "links_out": [
			{"peer": "east", "state": %q}, {"peer": "west", "state": %[1]q}]}`, state)
	}))
	defer node.Close()
	ended := install(t, fmt.Sprintf(`{"regions": [
		{"region": "east", "url": %q, "bootstrap": "kafka:1", "registry": null},
		{"region": "west", "url": %[1]q, "bootstrap": "kafka:2", "registry": "http://localhost"}]}`, node.URL))

	t.Run("service", func(t *testing.T) {
		regions := dwcptest.Start(t, dwcptest.WithRegistryURL("west", "http://localhost"))
		if regions.East.Bootstrap != "kafka:1" || regions.West.Registry != "http://localhost" {
			t.Errorf("%+v", regions)
		}
		regions.Cut(t)
		regions.Heal(t)
		if _, err := os.Stat(ended); err == nil || downAnswers > 0 {
			t.Error("the command has ended, or Heal has not waited for the links")
		}
	})

	if !slices.Equal(switches, []string{
		`{"from":"east","is_cut":true,"to":"west"}`, `{"from":"west","is_cut":true,"to":"east"}`,
		`{"from":"east","is_cut":false,"to":"west"}`, `{"from":"west","is_cut":false,"to":"east"}`,
	}) {
		t.Error(switches)
	}
	arguments, _ := os.ReadFile(ended)
	if string(arguments) != "up --temporary --json --regions=east,west --registry-url=west=http://localhost\n" {
		t.Errorf("the command ended with the arguments %q", arguments)
	}
}

// failingTest keeps the message that would fail a test.
type failingTest struct {
	testing.TB
	message chan string
}

func (f failingTest) Fatalf(format string, arguments ...any) {
	f.message <- fmt.Sprintf(format, arguments...)
	runtime.Goexit()
}

func TestAFailedStartSaysWhy(t *testing.T) {
	for expected, answer := range map[string]string{
		"pip install":          "",
		"is too old":           `{"error": {"reason": "NoSuchOption", "message": "--temporary"}}`,
		"DiskSpace: make room": `{"error": {"reason": "DiskSpace", "message": "make room"}}`,
		"printed no regions":   "another program",
	} {
		t.Run(expected, func(t *testing.T) {
			if t.Setenv("PATH", ""); answer != "" {
				install(t, answer)
			}
			test := failingTest{t, make(chan string)}
			go dwcptest.Start(test)
			if message := <-test.message; !strings.Contains(message, expected) {
				t.Error(message)
			}
		})
	}
}
