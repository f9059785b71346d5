//go:build system || invariants

package defaults

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"example.com/kvstore"
)

// nameOverHTTP returns the key as a request spells it. For a key in a group, that is its name within the group.
func (r *round) nameOverHTTP() string {
	if r.group != "" {
		return nameInGroup
	}
	return r.key
}

// newRequest makes the request that the words of a row describe.
func (o *op) newRequest(words []string, body func(*op) string) (*http.Request, error) {
	method, path, text := words[0], words[1], ""
	if strings.HasSuffix(path, "/") {
		path += o.nameOverHTTP()
	}
	if body != nil {
		text = body(o)
	}
	query, header := url.Values{"timeout": {o.patience.String()}}, http.Header{}
	if o.group != "" {
		query.Set("group", string(o.group))
	}
	for _, word := range words[2:] {
		name, given, hasValue := strings.Cut(word, "=")
		if !hasValue {
			given = o.fill(name)
		}
		if name == strings.ToLower(name) {
			query.Set(name, given)
		} else {
			header.Set(name, given)
		}
	}
	request, err := http.NewRequest(method, "http://localhost"+path+"?"+query.Encode(), strings.NewReader(text))
	if err == nil {
		request.Header = header
	}
	return request, err
}

// fill draws the value of a parameter or a header.
func (o *op) fill(name string) string {
	switch name {
	case "ttl":
		return o.newTTL().String()
	case "ttl_if_none":
		o.keepsTTL = true
		return o.newTTL().String()
	case "keep_ttl":
		o.keepsTTL = true
		return "true"
	case "replaces":
		return o.lastVersion().String()
	case "If-Match":
		o.ifChanged = refuse
		return `"` + o.lastVersion().String() + `"`
	case "Idempotency-Key":
		return string(o.requestID())
	case "key", "prefix":
		return o.nameOverHTTP()
	}
	panic("no value is known for " + name)
}

// A response is an HTTP response that succeeded, or failed only because of the key's value.
type response struct {
	*http.Response
	answer string
}

// exchange sends a request over a new connection and passes the response to note.
func (o *op) exchange(words []string, body func(*op) string, note func(*op, *response)) {
	request, err := o.newRequest(words, body)
	if err != nil {
		panic(err)
	}
	conn, err := o.host.http.dial()
	if err != nil {
		o.finish(notApplied, err.Error())
		return
	}
	defer conn.Close()
	if request.URL.Path == "/watch" {
		deadline, _ := o.watching().Deadline()
		_ = conn.SetDeadline(deadline) // A pipe accepts any deadline.
	}
	var got *http.Response
	if err = request.Write(conn); err == nil {
		got, err = http.ReadResponse(bufio.NewReader(conn), request)
	}
	if err != nil {
		o.finish(unknown, err.Error())
		return
	}
	result, answer := resultOf(got)
	if result != answered || answer == wrongType {
		o.finish(result, answer)
		return
	}
	note(o, &response{got, answer})
}

// resultOf classifies a response by its status. An unexpected error becomes an answer that no rule produces, so the
// check fails.
func resultOf(r *http.Response) (outcome, string) {
	if r.StatusCode < http.StatusMultipleChoices {
		return answered, done
	}
	var problem struct{ Error, Message string }
	_ = json.NewDecoder(r.Body).Decode(&problem) // HEAD has no body.
	switch {
	case r.Header.Get("Outcome") == "unknown":
		return unknown, problem.Message
	case r.StatusCode == http.StatusNotFound:
		return answered, notFound
	case r.StatusCode == http.StatusPreconditionFailed:
		return answered, refused
	case problem.Error == "wrong_type":
		return answered, wrongType
	case problem.Error == "conflict", r.StatusCode == http.StatusServiceUnavailable, r.StatusCode == http.StatusGatewayTimeout:
		return notApplied, problem.Message
	}
	return answered, r.Status + ": " + problem.Message
}

func noteStatus(o *op, r *response) { o.finish(answered, r.answer) }

// noteWrite records the status and the ETag. A write has an ETag if it was a put or was refused.
func noteWrite(o *op, r *response) {
	noteStatus(o, r)
	tags := r.Header["Etag"]
	if tags == nil {
		return
	}
	text, _, _ := strings.Cut(strings.Trim(tags[0], `"`), "~")
	var version kvstore.Version
	if err := version.UnmarshalText([]byte(text)); err != nil {
		o.finish(answered, err.Error())
	}
	o.remember(version)
}

// noteHeaders records the expiry and version from the headers of a read of /kv/.
func noteHeaders(o *op, r *response) {
	var expiry window
	if expires, err := time.Parse(time.RFC3339Nano, r.Header.Get("Value-Expires")); err == nil {
		expiry = around(expires.Sub(o.epoch), rounding)
	}
	o.saw.expiry = &expiry
	if r.answer == notFound {
		r.answer, o.saw.content = done, &content{}
	}
	noteWrite(o, r)
}

func noteValue(o *op, r *response) {
	value, err := io.ReadAll(r.Body)
	if err != nil {
		o.finish(unknown, err.Error())
		return
	}
	o.saw.content = new(contentOf(value))
	noteHeaders(o, r)
}

// A jsonItem is an item, or the error that takes its place.
type jsonItem struct {
	Key      string // the key, or its name within a group
	Value    *jsonBytes
	Version  kvstore.Version
	Expires  time.Time
	Siblings []jsonItem
	Error    string
}

// jsonBytes decodes from a JSON string, or from an object with a base64 field.
type jsonBytes []byte

func (b *jsonBytes) UnmarshalJSON(data []byte) error {
	var text string
	if json.Unmarshal(data, &text) == nil {
		*b = []byte(text)
		return nil
	}
	var binary struct{ Base64 []byte }
	err := json.Unmarshal(data, &binary)
	*b = binary.Base64
	return err
}

func (j jsonItem) item(key string) kvstore.Item {
	if j.Value == nil {
		return kvstore.Item{Key: key, Version: j.Version}
	}
	var siblings []kvstore.Item
	for _, sibling := range j.Siblings {
		siblings = append(siblings, sibling.item(key))
	}
	it := kvstore.NewItem(key, *j.Value, siblings...)
	it.Version, it.Expires = j.Version, j.Expires
	return it
}

// nextItem reads one line of JSON.
func (o *op) nextItem(lines *json.Decoder) (kvstore.Item, error) {
	var j jsonItem
	err := lines.Decode(&j)
	if j.Error != "" {
		err = fmt.Errorf("%w: %s", kvstore.ErrUnavailable, j.Error)
	}
	if j.Key != o.nameOverHTTP() { // A scan also finds the queue of a lock.
		return j.item(j.Key), err
	}
	return j.item(o.key), err
}

func noteItem(o *op, r *response) {
	if r.answer != done {
		noteHeaders(o, r)
		return
	}
	o.got(o.nextItem(json.NewDecoder(r.Body)))
}

func noteScan(o *op, r *response) {
	lines := json.NewDecoder(r.Body)
	o.scanned(func(yield func(kvstore.Item, error) bool) {
		for {
			it, err := o.nextItem(lines)
			if errors.Is(err, io.EOF) || !yield(it, err) {
				return
			}
		}
	})
}

func noteCount(o *op, r *response) {
	var body struct{ Value int64 }
	err := json.NewDecoder(r.Body).Decode(&body)
	o.told(body.Value, err)
}

func noteElements(o *op, r *response) {
	var body struct{ Elements []string }
	err := json.NewDecoder(r.Body).Decode(&body)
	o.told(lettersOf(body.Elements...), err)
}

var eventKinds = map[string]kvstore.EventKind{
	"stored": kvstore.Stored, "deleted": kvstore.Deleted, "expired": kvstore.Expired, "caught_up": kvstore.CaughtUp,
}

// noteEvents reads server-sent events.
func noteEvents(o *op, r *response) {
	o.follow(func(yield func(kvstore.Event, error) bool) {
		var kind kvstore.EventKind
		lines := bufio.NewScanner(r.Body)
		for lines.Scan() {
			field, text, _ := strings.Cut(lines.Text(), ": ")
			if field == "event" {
				kind = eventKinds[text]
			}
			if field != "data" {
				continue
			}
			var data struct {
				jsonItem
				Age time.Duration `json:"age_ms"`
			}
			err := json.Unmarshal([]byte(text), &data)
			asOf := time.Now().Add(-data.Age*time.Millisecond - rounding)
			if !yield(kvstore.Event{Kind: kind, Item: data.item(o.key), AsOf: asOf}, err) {
				return
			}
		}
		yield(kvstore.Event{}, cmp.Or(lines.Err(), io.EOF))
	})
}
