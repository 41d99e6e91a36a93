package dwcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	defaultPageSize = 1000
	pageTimeout     = 30 * time.Second // a field without an index is scanned
	watchSilence    = 45 * time.Second // every node sends a position about every 15 s
	resumeTimeout   = 6 * time.Second  // a balancer may choose the silent node again, and needs time to notice
)

// Filter selects the entities that match all of its parts. The zero value selects every entity.
type Filter struct {
	Type   string
	Prefix string         // of the id
	Where  map[string]any // the values that fields must equal, by JSON Pointer
}

func (f Filter) values() (url.Values, error) {
	query := url.Values{"prefix": {f.Prefix}}
	if f.Type != "" {
		query.Set("type", f.Type)
	}
	for _, path := range slices.Sorted(maps.Keys(f.Where)) {
		if !strings.HasPrefix(path, "/") || strings.Contains(path, "=") {
			return nil, fmt.Errorf("dwcp: Where has %.200q: give a JSON Pointer without =, such as /host", path)
		}
		value, err := marshal(f.Where[path])
		if err != nil {
			return nil, fmt.Errorf("dwcp: Where[%.200q]: %w", path, err)
		}
		query.Add("where", path+"="+string(value))
	}
	return query, nil
}

// QueryOptions are all optional.
type QueryOptions struct {
	ReadOptions
	After    string // begin after this id
	PageSize int    // entities per request; default 1,000
}

// Query yields the matching entities in the order of their ids, and ends after an error. It
// fetches a page when the loop needs it, so the result is not a snapshot.
func (c *Client) Query(ctx context.Context, filter Filter, options QueryOptions) iter.Seq2[Entity, error] {
	options.PageSize = cmp.Or(options.PageSize, defaultPageSize)
	return func(yield func(Entity, error) bool) {
		for next := options; ; {
			page, err := c.page(ctx, filter, next)
			if err != nil {
				yield(Entity{}, err)
				return
			}
			for _, entity := range page {
				if !yield(entity, nil) {
					return
				}
				next.After = entity.ID
			}
			if len(page) < next.PageSize {
				return
			}
		}
	}
}

func (c *Client) page(ctx context.Context, filter Filter, options QueryOptions) (page []Entity, err error) {
	query, err := filter.values()
	if err != nil {
		return nil, err
	}
	maps.Copy(query, options.values())
	query.Set("limit", strconv.Itoa(options.PageSize))
	query.Set("after", options.After)
	read := func(response *http.Response) error {
		stream := newStream(response)
		for page = nil; ; {
			entity, err := stream.Next()
			if err == io.EOF {
				return nil
			} else if err != nil {
				return err
			}
			page = append(page, entity)
		}
	}
	_, err = c.do(ctx, request{path: "/state?" + query.Encode(), timeout: pageTimeout, read: read})
	return page, err
}

// WatchQuery is [Client.WatchFrom] with a filter. An entity that stops matching arrives as
// [Entity.Deleted], and so may one that never matched. A position is valid only with its filter.
func (c *Client) WatchQuery(ctx context.Context, filter Filter, from Position) (*Stream, error) {
	return c.watchQuery(ctx, filter, from, request{})
}

func (c *Client) watchQuery(ctx context.Context, filter Filter, from Position, r request) (*Stream, error) {
	query, err := filter.values()
	if err != nil {
		return nil, err
	}
	query.Set("from", string(from))
	return c.stream(ctx, "/watch", query, r)
}

// Follow keeps a table of the matching entities by id. It calls onChange when the table has
// caught up with the region, and after each later change. onChange must not modify or keep the map.
//
// A broken watch is resumed, at another node if there is one. Follow returns when ctx ends, when
// the query is refused, or when no node has served it for [Client.RetryFor]. Use
// [Client.FollowQuery] to know whether the table is current meanwhile.
func (c *Client) Follow(ctx context.Context, filter Filter, onChange func(map[string]Entity)) error {
	return c.FollowQuery(ctx, &LiveQuery{Filter: filter, OnChange: onChange})
}

// FollowWithUnheard is [Client.Follow], but an entity that a silent region may have renewed stays
// in the table, with its last document and [AbsenceUnheard].
func (c *Client) FollowWithUnheard(ctx context.Context, filter Filter, onChange func(map[string]Entity)) error {
	return c.FollowQuery(ctx, &LiveQuery{Filter: filter, OnChange: onChange, KeepUnheard: true})
}

// FollowQuery is [Client.Follow] for a query that can be asked [LiveQuery.IsCurrent].
func (c *Client) FollowQuery(ctx context.Context, live *LiveQuery) error {
	if live.OnChange == nil {
		return errors.New("dwcp: LiveQuery.OnChange is nil: give the function that gets the table")
	}
	if _, err := live.Filter.values(); err != nil {
		return err
	}
	live.table = map[string]Entity{}
	live.position = FromStart
	for retries := c.newBackoff(); ; {
		hasAdvanced, err := live.watch(ctx, c)
		if live.OnBreak != nil {
			live.OnBreak(err)
		}
		var refusal *Error
		if Reason(err) == "PositionExpired" {
			clear(live.table)
			live.position = FromStart
		} else if errors.As(err, &refusal) && !refusal.isTransient(false) {
			return err
		}
		if hasAdvanced {
			retries = c.newBackoff()
		}
		if err := retries.wait(ctx, err); err != nil {
			return err
		}
	}
}

// LiveQuery is for one call of [Client.FollowQuery] at a time.
type LiveQuery struct {
	Filter      Filter
	OnChange    func(map[string]Entity) // as in [Client.Follow]
	KeepUnheard bool                    // as in [Client.FollowWithUnheard]
	OnWrite     func(id string)         // optional; names each entry of the table that is set or removed, before OnChange
	OnBreak     func(error)             // optional; gets the reason whenever a watch has ended

	table     map[string]Entity
	position  Position
	currency  atomic.Pointer[currency] // nil unless a connection has caught up
	wasSilent bool                     // the last node missed the progress that it had announced
}

// IsCurrent reports whether the table is known to have all that the region had applied 5 s ago. It is
// false while a node or Kafka is silent, and while OnChange lags behind. Any goroutine may call it.
func (q *LiveQuery) IsCurrent() bool {
	connection := q.currency.Load()
	return connection != nil && connection.isCurrent()
}

// watch applies the lines of one connection until it fails.
func (q *LiveQuery) watch(ctx context.Context, c *Client) (hasAdvanced bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(watchSilence, func() { cancel(errSilent) })
	defer silence.Stop()
	r := request{header: q.holdsHeader()}
	if q.wasSilent {
		r.isIdempotent, r.timeout = true, resumeTimeout
	}
	stream, err := c.watchQuery(ctx, q.Filter, q.position, r)
	if err != nil {
		return false, err
	}
	defer stream.Close()
	defer q.currency.Store(nil)
	isCaughtUp, hasBegun := false, false
	stream.OnProgress = func(position Position, caughtUp bool) {
		silence.Reset(watchSilence)
		q.position = position
		// The first progress line comes before the node has read anything.
		hasAdvanced, hasBegun = hasAdvanced || hasBegun, true
		if caughtUp && !isCaughtUp {
			isCaughtUp, hasAdvanced = true, true
			q.currency.Store(stream.currency)
			q.OnChange(q.table)
		}
	}
	for {
		entity, err := stream.Next()
		if err != nil {
			q.wasSilent = errors.Is(err, errSilent) && stream.currency.isConfirmed()
			return hasAdvanced, err
		}
		silence.Reset(watchSilence)
		hasAdvanced = true
		isChanged := q.apply(entity)
		if isChanged && q.OnWrite != nil {
			q.OnWrite(entity.ID)
		}
		if isChanged && isCaughtUp {
			q.OnChange(q.table)
		}
	}
}

// holdsHeader names a small table, so that the node need not find out which removals it needs.
func (q *LiveQuery) holdsHeader() http.Header {
	const maxBytes = 6000 // proxies take 8 kB of headers
	text := fmt.Sprintf("count=%d", len(q.table))
	for id := range q.table {
		if text += "&id=" + url.QueryEscape(id); len(text) > maxBytes {
			return nil
		}
	}
	return http.Header{"Dwcp-Holds": {text}}
}

func (q *LiveQuery) apply(entity Entity) (isChanged bool) {
	q.position, entity.Position = entity.Position, ""
	if last, isHeld := q.table[entity.ID]; isHeld && q.KeepUnheard && entity.Absence == AbsenceUnheard {
		entity = last
		entity.Absence = AbsenceUnheard
	}
	if entity.Deleted() {
		_, isChanged = q.table[entity.ID]
		delete(q.table, entity.ID)
		return isChanged
	}
	q.table[entity.ID] = entity
	return true
}
