package dwcptest

import (
	"encoding/json"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// upAnswer is the one object that `dwcp up --json` prints.
type upAnswer struct {
	Regions []struct{ Region, Bootstrap, URL, Registry, Config string }
	Error   *struct{ Reason, Message string }
}

// up runs `dwcp up --temporary` until the test ends, and returns its regions by name.
//
// That command stops them when its standard input closes. Only this process holds the other end,
// so the kernel closes it even if no cleanup runs, as after SIGKILL or a timeout.
func up(t testing.TB, flags []string) map[string]Region {
	t.Helper()
	program, err := exec.LookPath("dwcp")
	if err != nil {
		t.Fatalf("dwcptest needs the command dwcp: run `pip install .` in DWCP's clone, "+
			"and put that environment's bin folder on the PATH (%v)", err)
	}
	command := exec.Command(program, append([]string{"up", "--temporary", "--json"}, flags...)...)
	// Not our own stderr, for whose end `go test` would wait after a kill.
	command.Stderr = testLog{t}
	stdin, err := command.StdinPipe()
	if err != nil {
		t.Fatalf("dwcptest: %v", err)
	}
	stdout, err := command.StdoutPipe()
	if err != nil {
		t.Fatalf("dwcptest: %v", err)
	}
	if err := command.Start(); err != nil {
		t.Fatalf("dwcptest: cannot run %s: %v", program, err)
	}
	t.Cleanup(func() {
		stdin.Close()
		if err := command.Wait(); err != nil && !t.Failed() {
			t.Errorf("dwcptest: dwcp up: %v", err)
		}
	})

	var answer upAnswer
	if err := json.NewDecoder(stdout).Decode(&answer); err != nil {
		t.Fatalf("dwcptest: %s up printed no regions: %v", program, err)
	}
	if answer.Error != nil && answer.Error.Reason == "NoSuchOption" {
		t.Fatalf("dwcptest: %s is too old: install the version of this package (%s)",
			program, answer.Error.Message)
	}
	if answer.Error != nil {
		t.Fatalf("dwcptest: dwcp up: %s: %s", answer.Error.Reason, answer.Error.Message)
	}
	regions := map[string]Region{}
	for _, one := range answer.Regions {
		regions[one.Region] = Region{
			Name: one.Region, Bootstrap: one.Bootstrap, URL: one.URL, Registry: one.Registry,
			logPath: filepath.Join(filepath.Dir(one.Config), "node.log"),
		}
	}
	return regions
}

// testLog passes the command's progress and errors on to the test's log.
type testLog struct {
	t testing.TB
}

func (l testLog) Write(text []byte) (int, error) {
	if words := strings.TrimSpace(string(text)); words != "" {
		l.t.Log("dwcp up:", words)
	}
	return len(text), nil
}
