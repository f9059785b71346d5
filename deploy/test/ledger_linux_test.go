//go:build system || invariants

package test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
)

// visitEvery is how often a new customer comes to the shop.
const visitEvery = 250 * time.Millisecond

// A ledger sends customers to the shop's service, and notes each write that was acknowledged. No call is repeated.
type ledger struct {
	k      *cluster
	client *http.Client
	// close stops new visits and waits for the current customers to finish.
	close func()

	mu        sync.Mutex
	customers []customer
	writes    int
	failures  []string
}

// A customer makes a plain write, a write to a counter and a conditional one, until one of them fails.
type customer struct {
	name, token      string
	hasMilk, hasName bool
}

func newLedger(k *cluster) *ledger {
	// Each request has a connection of its own, so that it goes where the platform sends new ones.
	l := &ledger{k: k, client: &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 30 * time.Second}}
	await(k.t, func() error {
		_, err := l.send(customer{}, "GET", "/readyz", http.StatusOK)
		return err
	})
	ctx, cancel := context.WithCancel(k.t.Context())
	var visits sync.WaitGroup
	visits.Go(func() {
		for i := 0; pause(ctx, visitEvery); i++ {
			visits.Go(func() { l.visit(customer{name: fmt.Sprint("customer", i)}) })
		}
	})
	l.close = func() {
		cancel()
		visits.Wait()
	}
	k.t.Cleanup(l.close)
	return l
}

// send makes a request through the service, and returns an error unless the response has the given status.
func (l *ledger) send(c customer, method, path string, status int) (string, error) {
	addrs := l.k.services.route("shop", "http")
	if addrs == nil {
		return "", errors.New("the service leads nowhere")
	}
	r, err := http.NewRequest(method, "http://"+addrs[0]+path, nil)
	if err != nil {
		return "", err
	}
	r.SetBasicAuth(c.name, c.token)
	return l.exchange(r, status)
}

func (l *ledger) exchange(r *http.Request, status int) (string, error) {
	answer, err := l.client.Do(r)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	text := strings.Trim(string(body), "\"\n")
	if answer.StatusCode != status {
		return "", fmt.Errorf("%s %s: %s: %s", r.Method, r.URL, answer.Status, text)
	}
	return text, err
}

func (l *ledger) visit(c customer) {
	var ok bool
	c.token, ok = l.write(c, "POST", "/login/"+c.name)
	if !ok {
		return
	}
	_, c.hasMilk = l.write(c, "POST", "/cart/milk")
	if c.hasMilk {
		_, c.hasName = l.write(c, "PUT", "/names/"+c.name)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.customers = append(l.customers, c)
}

func (l *ledger) write(c customer, method, path string) (answer string, acknowledged bool) {
	answer, err := l.send(c, method, path, http.StatusOK)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		l.failures = append(l.failures, fmt.Sprint(time.Now().Format("15:04:05.0 "), err))
		return "", false
	}
	l.writes++
	return answer, true
}

// awaitWrites waits until the shop has acknowledged the given number of additional writes.
func (l *ledger) awaitWrites(more int) {
	l.k.t.Helper()
	written := func() int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.writes
	}
	want := written() + more
	await(l.k.t, func() error {
		if n := written(); n < want {
			return fmt.Errorf("the shop has taken %d writes, not %d", n, want)
		}
		return nil
	})
}

// audit stops the visits and requires the shop to have every write that it acknowledged.
func (l *ledger) audit() {
	t := l.k.t
	t.Helper()
	l.close()
	var lost []error
	for i, c := range l.customers {
		cart, err := l.insist(c, "GET", "/cart", http.StatusOK)
		if err == nil && c.hasMilk && cart != `{"milk":1}` {
			err = fmt.Errorf("the cart is %s", cart)
		}
		if err == nil && c.hasName {
			rival := l.customers[(i+1)%len(l.customers)]
			_, err = l.insist(rival, "PUT", "/names/"+c.name, http.StatusConflict)
		}
		if err != nil {
			lost = append(lost, fmt.Errorf("%s: %w", c.name, err))
		}
	}
	require.NoError(t, errors.Join(lost...), "acknowledged writes are lost")
}

// insist repeats a request while the shop says to try again.
func (l *ledger) insist(c customer, method, path string, status int) (text string, err error) {
	await(l.k.t, func() error {
		text, err = l.send(c, method, path, status)
		if err != nil && strings.HasSuffix(err.Error(), "try again") {
			return err
		}
		return nil
	})
	return text, err
}

// checkOwners fails unless the shop has three owners that are up and have all data, and no change is under way.
func (l *ledger) checkOwners() error {
	addrs := l.k.services.route("shop", "http")
	if addrs == nil {
		return errors.New("the service leads nowhere")
	}
	pod, _, _ := strings.Cut(addrs[0], ":")
	r, err := http.NewRequest("GET", "http://"+pod+":8081/status", nil)
	if err != nil {
		return err
	}
	r.Header.Set("Authorization", "Bearer "+string(l.k.secret("shop").Data["admin-token"]))
	text, err := l.exchange(r, http.StatusOK)
	if err != nil {
		return err
	}
	var s struct {
		AtRisk  int
		Change  any
		Members []struct {
			Silent              bool
			Lacking, Partitions int
		}
	}
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return err
	}
	whole := 0
	for _, m := range s.Members {
		if !m.Silent && m.Partitions > 0 && m.Lacking == 0 {
			whole++
		}
	}
	if whole != 3 || s.AtRisk > 0 || s.Change != nil {
		return fmt.Errorf("the shop does not have three whole owners: %s", text)
	}
	return nil
}
