//go:build system || invariants

package defaults

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/tidwall/redcon"
)

// words fills a command's placeholders with random arguments, and appends the command to o.commands.
func (o *op) words(line string) []string {
	words := strings.Fields(line)
	for i, word := range words {
		switch word {
		case "key":
			words[i] = o.key
		case "text":
			words[i] = o.newText()
		case "suffix":
			words[i] = fmt.Sprint("~", o.unique())
		case "delta":
			words[i] = fmt.Sprint(o.newDelta())
		case "element":
			words[i] = string(o.element())
		case "seconds":
			words[i] = fmt.Sprint(int64(o.longTTL() / time.Second))
		case "millis":
			words[i] = fmt.Sprint(oneOf(o.dice, o.longTTL(), o.shortTTL()).Milliseconds())
		case "unix-seconds":
			words[i] = fmt.Sprint(time.Now().Add(o.longTTL()).Unix())
		case "unix-millis":
			words[i] = fmt.Sprint(time.Now().Add(o.longTTL()).UnixMilli())
		}
	}
	o.commands = append(o.commands, words)
	return words
}

// A redisConn is a minimal Redis client that never retries.
type redisConn struct {
	net.Conn
	in *bufio.Reader
}

// brokenReply stands for the replies that a connection did not deliver.
const brokenReply = "-UNCERTAIN the connection has ended"

// pipe sends the commands in one write and returns their replies.
func (c *redisConn) pipe(commands ...[]string) (replies []string) {
	var out []byte
	for _, words := range commands {
		out = redcon.AppendAny(out, words)
	}
	_, _ = c.Write(out) // If this fails, so do the reads.
	for range commands {
		reply, err := c.reply()
		if err != nil {
			reply = brokenReply
		}
		replies = append(replies, reply)
	}
	return replies
}

// reply reads one reply and formats it like "[$text :1 nil +OK]". An error caused by the key's value is reduced to
// its kind.
func (c *redisConn) reply() (string, error) {
	line, err := c.in.ReadString('\n')
	if err != nil {
		return "", err
	}
	line = strings.TrimSuffix(line, "\r\n")
	n, _ := strconv.Atoi(line[1:])
	switch {
	case line == "$-1", line == "*-1":
		return nilReply, nil
	case line[0] == '$':
		body := make([]byte, n+len("\r\n"))
		_, err = io.ReadFull(c.in, body)
		return "$" + string(body[:n]), err
	case line[0] == '*':
		replies := make([]string, n)
		for i := 0; i < n && err == nil; i++ {
			replies[i], err = c.reply()
		}
		return array(replies...), err
	case strings.HasPrefix(line, wrongTypeReply):
		return wrongTypeReply, nil
	case strings.HasPrefix(line, "-ERR value is not"):
		return notNumberReply, nil
	}
	return line, nil
}

// send sends one command and returns its reply.
func (o *op) send(words []string) string { return o.redis(o.host).pipe(words)[0] }

// replied records the reply to o. An unexpected error is recorded as an answer that no rule produces, so the check
// fails.
func (o *op) replied(reply string) {
	code, _, _ := strings.Cut(reply, " ")
	switch {
	case code == "-UNCERTAIN":
		o.finish(unknown, reply)
	case code == "-TRYAGAIN", code == "-REJECTED", code == "-MOVED":
		o.finish(notApplied, reply)
	default:
		o.finish(answered, reply)
	}
}

// askExpiry sends TTL or a related command, and records the expiry that it reports.
func askExpiry(o *op) {
	words := o.words(o.row.name)
	o.replied(o.send(words))
	if number, isNumber := strings.CutPrefix(o.answer, ":"); isNumber && number[0] != '-' {
		scale := scales[words[0]]
		told := scale.moment(o, number)
		o.answer, o.saw.expiry = hasExpiry, &window{told.from - scale.unit/2, told.to + scale.unit/2}
	}
}

// listKeys sends KEYS or runs a complete SCAN, and records how often the key was listed.
func listKeys(o *op) {
	words, listed := o.words(o.row.name), 0
	for {
		reply := o.send(words)
		if reply[0] == '-' {
			o.replied(reply)
			return
		}
		listed += strings.Count(reply, o.key)
		cursor, _, _ := strings.Cut(strings.TrimPrefix(reply, "[$"), " ")
		if words[0] == "KEYS" || cursor == "0" {
			o.replied(integer(listed))
			return
		}
		words[1] = cursor
	}
}

// countKeys sends DBSIZE. The reply counts all keys, so the single-key model only checks that it is a number.
func countKeys(o *op) {
	reply := o.send(o.words(o.row.name))
	if reply[0] == ':' {
		reply = done
	}
	o.replied(reply)
}

// pipeline sends several commands in one write. Each is a separate op that must be ordered after the earlier
// answered commands.
func (o *op) pipeline(rows []*row) {
	o.leaveToParts()
	var ops []*op
	var all [][]string
	for _, r := range rows {
		part := o.again()
		part.class, part.rule = r.class, r.rule
		ops, all = append(ops, part), append(all, part.words(r.name))
	}
	var earlier marks
	for i, reply := range o.redis(o.host).pipe(all...) {
		ops[i].replied(reply)
		if ops[i].outcome == answered {
			ops[i].follows = earlier
			earlier |= o.markOf(ops[i])
		}
	}
}

// watch sends WATCH, which is a strong read of the version. It returns the op for the transaction, or nil after a
// failure.
func (o *op) watch() (exec *op) {
	o.class, o.rule = strongRead, func(*op, value) effect { return answers(okReply) }
	o.replied(o.send(o.words("WATCH key")))
	if o.answer != okReply {
		o.send([]string{"UNWATCH"})
		return nil
	}
	time.Sleep(o.dice.upTo(o.pace))
	exec = o.again()
	exec.basedOn(o)
	exec.ifChanged = func(*op, value) effect { return answers(nilReply) }
	return exec
}

// execute sends the op's commands as a transaction.
func (o *op) execute() {
	all := append(append([][]string{{"MULTI"}}, o.commands...), []string{"EXEC"})
	o.replied(o.redis(o.host).pipe(all...)[len(all)-1])
}

// evaluate runs a script with EVAL, EVALSHA or one of their read-only variants.
func (o *op) evaluate(command, script string) {
	if strings.HasPrefix(command, "EVALSHA") {
		reply := o.send([]string{"SCRIPT", "LOAD", script})
		digest, loaded := strings.CutPrefix(reply, "$")
		if !loaded {
			o.replied(reply)
			return
		}
		script = digest
	}
	o.replied(o.send([]string{command, script, "1", o.key}))
}
