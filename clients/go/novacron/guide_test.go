//go:build live

package novacron_test

import (
	"bufio"
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"example.com/dwcp"
	"example.com/dwcp/novacron"
)

const guidePath = "../../../docs/novacron.md"

// buildGuide adds the guide's files to testdata/backend, which stands in for NovaCron. It changes
// only their import paths, and returns the folder of the programs.
func buildGuide(t *testing.T) string {
	const theirs, ours = "github.com/khryptorgraphics/novacron/backend", "example.com/dwcp/novacron/testdata/backend"
	folder, added := t.TempDir(), map[string]string{}
	namedFile := regexp.MustCompile("(?s)`([\\w/-]+\\.go)`[^`]*:\n\n```go\n(package .*?)```")
	for _, match := range namedFile.FindAllStringSubmatch(string(must(os.ReadFile(guidePath))), -1) {
		file := filepath.Join(folder, filepath.Base(match[1]))
		equal(t, os.WriteFile(file, []byte(strings.ReplaceAll(match[2], theirs, ours)), 0o600), nil)
		added[filepath.Join("testdata/backend", match[1])] = file
	}
	overlay := filepath.Join(folder, "overlay.json")
	equal(t, os.WriteFile(overlay, must(json.Marshal(map[string]any{"Replace": added})), 0o600), nil)
	build := exec.Command("go", "build", "-overlay", overlay, "-o", folder, ours+"/cmd/core-server", ours+"/cmd/list-vms")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return folder
}

func TestTheGuidesProgramsListTheVMsOfThreeServers(t *testing.T) {
	t.Parallel()
	adapterIn(t, "east", "unused", novacron.Options{})
	folder := buildGuide(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	start := func(program, region, port string) *bufio.Scanner {
		command := exec.CommandContext(ctx, filepath.Join(folder, program))
		command.Env = []string{"DWCP_URL=" + clientIn(region).URL, "CLUSTER_ID=" + region, "API_PORT=" + port}
		command.Stderr = os.Stderr
		output := must(command.StdoutPipe())
		equal(t, command.Start(), nil)
		t.Cleanup(func() { _ = command.Wait() }) // ctx has killed it
		return bufio.NewScanner(output)
	}
	missing, host := map[string]bool{}, must(os.Hostname())
	for _, server := range [][2]string{{"east", "8090"}, {"east", "8091"}, {"west", "8090"}} {
		start("core-server", server[0], server[1])
		missing["vms/"+server[0]+"/"+host+":"+server[1]+"/vm-17 web running false"] = true
	}

	for lines := start("list-vms", "west", ""); len(missing) > 0 && lines.Scan(); {
		delete(missing, lines.Text())
	}

	if len(missing) > 0 {
		t.Fatal("not listed:", missing)
	}
	filter := dwcp.Filter{Prefix: "vms/east/", Where: map[string]any{"/data/node": "host-3"}}
	count := 0
	for entity, err := range clientIn("west").Query(ctx, filter, dwcp.QueryOptions{}) {
		must(entity, err)
		count++
	}
	equal(t, count, 2)
}
