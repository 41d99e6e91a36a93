package dwcp

// This file tells a node's answers from those of a proxy or gateway in front of it.

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

const maxRedirects = 10 // as in net/http

var errCutOff = fmt.Errorf("dwcp: the answer was cut off: %w", io.ErrUnexpectedEOF)

// A node answers with one of these fields, by the first segment of the path.
var answerFields = map[string][]string{
	"baselines":  {"baseline", "held"},
	"keys":       {"keys"},
	"federation": {"region", "regions", "peers", "granted_by", "released"},
	"kv":         {"value", "keys"},
	"links":      {"shapes"},
	"logs":       {"last_index"},
	"moves":      {"moves", "path"},
	"sessions":   {"session"},
	"state":      {"token"},
	"status":     {"is_ready"},
}

var nameFields = map[string]string{"state": "entity", "kv": "key"}

// httpClient follows no redirect that turns a POST into a GET, whose answer would pass for the write's.
func (c *Client) httpClient() *http.Client {
	client := *cmp.Or(c.HTTP, http.DefaultClient)
	callersCheck := client.CheckRedirect
	client.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		if via[0].URL.Scheme == "https" && next.URL.Scheme != "https" {
			next.Header.Del("Authorization") // net/http keeps it for the same host, even in clear text
		}
		switch {
		case next.Method != via[0].Method:
			message := fmt.Sprintf("%s redirects to %s: use that address", via[0].URL.Redacted(), next.URL.Redacted())
			return &Error{Status: next.Response.StatusCode, Reason: "BadAnswer", Message: message}
		case callersCheck != nil:
			return callersCheck(next, via)
		case len(via) >= maxRedirects:
			return fmt.Errorf("stopped after %d redirects", maxRedirects)
		}
		return nil
	}
	return &client
}

// setCheckingHeaders asks the node to show progress, mark the end of a list, and refuse a normalised path.
func setCheckingHeaders(header http.Header, target string) {
	header.Set("Dwcp-End-Marker", "true")
	header.Set("Dwcp-Progress", "true")
	path, _, _ := strings.Cut(target, "?")
	if plain := unescaped(path); strings.Contains(plain, "//") || strings.Contains(plain, "/.") {
		header.Set("Dwcp-Path", path)
	}
}

// progressInterval returns how often a node's watches send a line, or 0 if it has not announced that.
func progressInterval(response *http.Response) time.Duration {
	interval, _ := time.ParseDuration(response.Header.Get("Dwcp-Progress-S") + "s")
	return max(0, interval)
}

// decodeAnswer reads the body of a successful request for a path and query.
func decodeAnswer(target string, body io.Reader, answer any) error {
	text, err := io.ReadAll(body)
	if err != nil {
		return err
	}
	path, _, _ := strings.Cut(target, "?")
	root, name, _ := strings.Cut(unescaped(path)[1:], "/")
	var fields map[string]json.RawMessage
	has := func(field string) bool { return fields[field] != nil }
	if json.Unmarshal(text, &fields) != nil || !slices.ContainsFunc(answerFields[root], has) {
		return fmt.Errorf("this is not a node's answer: %.200q", text)
	}
	var answered string
	if name != "" && json.Unmarshal(fields[nameFields[root]], &answered) == nil && answered != name {
		message := fmt.Sprintf("%q reached the node as %q: let proxies keep paths unchanged", name, answered)
		return &Error{Status: http.StatusOK, Reason: "BadAnswer", Message: message}
	}
	return json.Unmarshal(text, answer)
}

func unescaped(path string) string {
	plain, _ := url.PathUnescape(path) // we have escaped it ourselves
	return plain
}
