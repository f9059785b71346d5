package cluster

import (
	"cmp"
	"context"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

// An Answer is what came of a request to another node.
type Answer struct {
	// Body is the whole reply, if one came, and Epoch the epoch that it names.
	Body  []byte
	Epoch uint64
	// Err is why no reply came, or what its status means.
	Err error
	// Unsure says that the node may have carried the request out in spite of Err.
	Unsure bool
	// Took is how long the answer took to come. Only AskAll and AskStep measure that.
	Took time.Duration
}

// Replacement reports whether an answer from the address of member n came from a node that has its
// name and knows no epoch: one that was started with an empty directory, and waits for n's place.
func (n *Node) Replacement(a Answer) bool {
	return !n.Local() && a.Body != nil && a.Epoch == 0 && n.Peer.Remote().Node == n.ID
}

// completionFunc makes a function a transport.Completion.
type completionFunc func(body []byte, err error)

// Complete calls f.
func (f completionFunc) Complete(_ uint64, body []byte, err error) { f(body, err) }

// Send sends head and body to another node. Unless it fails, in which case nothing was
// sent, done is called once, soon after the deadline at the latest. done must not block.
func (c *Cluster) Send(to *Node, op replica.Op, head, body []byte, deadline time.Time, done func(Answer)) error {
	return c.SendInto(nil, to, to.Peer, op, head, body, deadline, done)
}

// SendBulk is Send on the connection for large messages, so that calls do not queue behind this one.
func (c *Cluster) SendBulk(to *Node, op replica.Op, msg []byte, deadline time.Time, done func(Answer)) error {
	return c.SendInto(nil, to, to.Peer.Bulk(), op, msg, nil, deadline, done)
}

// SendInto is Send that appends the answer's body to buf. via is to.Peer or its Bulk.
func (c *Cluster) SendInto(buf []byte, to *Node, via *transport.Peer, op replica.Op, head, body []byte, deadline time.Time, done func(Answer)) error {
	err := via.Call(op, deadline, head, body, completionFunc(func(body []byte, err error) { done(c.AnswerOf(buf, to, body, err)) }), 0)
	if err != nil {
		return errs.FromSend(err)
	}
	return nil
}

// AnswerOf takes in how a call to a member has completed. It appends the answer's body to buf.
func (c *Cluster) AnswerOf(buf []byte, from *Node, body []byte, err error) Answer {
	if err != nil {
		return Answer{Err: errs.FromCall(err), Unsure: errs.MayHaveActed(err)}
	}
	p, _, err := replica.CutReply(body)
	if err != nil {
		return Answer{Err: err, Unsure: true}
	}
	c.Heard(&p, from)
	return Answer{append(buf, body...), p.Epoch, errs.FromStatus(p.Status), p.Status == replica.Uncertain, 0}
}

// Ask is Send for a caller that waits. Exactly one answer comes on the channel.
func (c *Cluster) Ask(to *Node, op replica.Op, head, body []byte, deadline time.Time) <-chan Answer {
	answer := make(chan Answer, 1)
	if err := c.Send(to, op, head, body, deadline, func(a Answer) { answer <- a }); err != nil {
		answer <- Answer{Err: err}
	}
	return answer
}

// AskStep asks for a step of background work that may carry large records, and waits for as long as the step may take.
// It is AskWhileUp for a usual step, and AskBulk for one after a time-out, so that no call waits behind that.
func (c *Cluster) AskStep(ctx context.Context, step pace.Step, uid, epoch uint64, op replica.Op, msg []byte) Answer {
	began := run.Now()
	deadline := began.Add(step.Time(c.life.MaxRequest))
	a := c.sendAndWaitWhileUp(ctx, uid, epoch, func(to *Node, done func(Answer)) error {
		if step > 0 {
			return c.SendBulk(to, op, msg, deadline, done)
		}
		return c.Send(to, op, msg, nil, deadline, done)
	})
	a.Took = run.Since(began)
	return a
}

// NoteStep tells an allowance how a step has ended. A connection that one message has blocked for long is given up, maybe
// before the step's time is over, so its loss then counts as a time-out too.
func (c *Cluster) NoteStep(allowance *pace.Allowance, step pace.Step, a Answer) {
	blocked := errs.Is(a.Err, errs.Disconnected, errs.Down) && a.Took > c.life.MaxRequest/4
	switch {
	case a.Err == nil:
		allowance.Answered(step, a.Took, c.life.MaxRequest)
	case a.Err == errs.Timeout, blocked:
		allowance.TimedOut(step)
	}
}

// AskWhileUp asks the member uid and waits for its answer, but only as long as the member
// is up and the epoch lasts.
func (c *Cluster) AskWhileUp(uid, epoch uint64, op replica.Op, msg []byte, deadline time.Time) Answer {
	return c.sendAndWaitWhileUp(c.life.Context(), uid, epoch, func(to *Node, done func(Answer)) error {
		return c.Send(to, op, msg, nil, deadline, done)
	})
}

// AskBulk is AskWhileUp on the connection for large messages. It appends the answer's body to buf. After
// an error buf must not be used again, since the answer may still come.
func (c *Cluster) AskBulk(buf []byte, uid, epoch uint64, op replica.Op, msg []byte, deadline time.Time) Answer {
	return c.sendAndWaitWhileUp(c.life.Context(), uid, epoch, func(to *Node, done func(Answer)) error {
		return c.SendInto(buf, to, to.Peer.Bulk(), op, msg, nil, deadline, done)
	})
}

func (c *Cluster) sendAndWaitWhileUp(ctx context.Context, uid, epoch uint64, send func(to *Node, done func(Answer)) error) Answer {
	var answer chan Answer
	for {
		v := c.View()
		switch to := v.Reach(uid); {
		case to == nil:
			return Answer{Err: errs.Down}
		case v.Number != epoch:
			return Answer{Err: errs.Stale}
		case answer == nil:
			answer = make(chan Answer, 1)
			if err := send(to, func(a Answer) { answer <- a }); err != nil {
				return Answer{Err: err}
			}
		}
		select {
		case a := <-answer:
			return a
		case <-v.replaced:
		case <-ctx.Done():
			return Answer{Err: run.Ended(ctx)}
		}
	}
}

// AskAll asks all other members at once, with a request in the form of a read; own has this node's
// answer. It gives a function that waits for the answers, which are in the order of v.Nodes.
func (c *Cluster) AskAll(v *View, op replica.Op, key []byte, own <-chan Answer, deadline time.Time) func(context.Context) []Answer {
	asked := make([]<-chan Answer, len(v.Nodes))
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.Local() {
			asked[i] = own
		} else if n.Up() {
			q := replica.Request{To: n.UID, Epoch: v.Number, Stamp: c.store.Clock.Now(), Key: key}
			answer := make(chan Answer, 1)
			sent := run.Now()
			done := func(a Answer) { a.Took = run.Since(sent); answer <- a }
			if err := c.Send(n, op, q.AppendRead(nil), nil, deadline, done); err != nil {
				done(Answer{Err: err})
			}
			asked[i] = answer
		}
	}
	return func(ctx context.Context) []Answer {
		answers := make([]Answer, len(asked))
		for i, answer := range asked {
			a := Answer{}
			err := errs.Down
			if answer != nil {
				a, err = run.Wait(ctx, deadline, answer)
			}
			a.Err = cmp.Or(err, a.Err)
			if a.Err == errs.Invalid && a.Body == nil { // it has no handler
				a.Err = errs.Older
			}
			answers[i] = a
		}
		return answers
	}
}

// HandleAll has a worker give this node's answer to another one's AskAll.
func (c *Cluster) HandleAll(op replica.Op, answer func(v *View, key []byte) []byte) {
	c.HandleLater(op, func(r Request) {
		q, err := replica.DecodeRead(r.Body)
		if v := r.Admit(err, q.To, q.Epoch, q.Stamp); v != nil {
			r.Reply(answer(v, q.Key), nil)
		}
	})
}

// Decode decodes the reply in a, or gives its error.
func Decode[T any](a Answer, decode func([]byte) (T, error)) (reply T, err error) {
	if a.Err != nil {
		return reply, a.Err
	}
	return decode(a.Body)
}

// Heard takes in the stamp and the epoch of a reply. Send does that itself; the calls of
// single reads and writes, which must not allocate, use Node.Peer and Heard instead.
func (c *Cluster) Heard(p *replica.Reply, from *Node) {
	_ = c.store.Clock.Observe(p.Stamp) // one that is too far ahead is ignored
	if p.Epoch > c.View().Number {
		c.members.notePeerEpoch(from.Addr, p.Epoch)
	}
}

// Hold and Release let the requests of callers that wake together share a write: see
// transport.Mux.Hold.
func (c *Cluster) Hold()    { c.mux.Hold() }
func (c *Cluster) Release() { c.mux.Release() }
