package main

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// This file measures a plain copy of a node's tables, as the baseline for rebuilding a node that has lost its disk.

const chunkBytes = 256 << 10

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// measureTableCopy sends an idle node's tables over loopback in checksummed chunks, and syncs the copy. It returns
// the CPU time of sender and receiver together.
func (r *run) measureTableCopy(id string) (time.Duration, error) {
	tables, err := filepath.Glob(filepath.Join(r.dir, id, "data", "*.table"))
	if err != nil {
		return 0, err
	}
	to, err := os.Create(filepath.Join(r.dir, "copy"))
	if err != nil {
		return 0, err
	}
	defer os.Remove(to.Name())
	defer to.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer l.Close()
	out, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return 0, err
	}
	defer out.Close()
	in, err := l.Accept()
	if err != nil {
		return 0, err
	}

	began := time.Now()
	sent := make(chan error, 1)
	before := meter.Self.CPU()
	go func() { sent <- errors.Join(sendFiles(out, tables), out.Close()) }()
	bytes, err := receiveChunks(to, in)
	if err := errors.Join(err, in.Close(), <-sent, to.Sync()); err != nil {
		return 0, err
	}
	after := meter.Self.CPU()
	r.printRow("a copy of the tables", time.Since(began), after-before, "%d MB over loopback, with checksums", bytes/1e6)
	return after - before, nil
}

// sendFiles writes the named files as chunks of the form: length u32 | checksum u32 | bytes.
func sendFiles(to io.Writer, names []string) error {
	buf := make([]byte, 8+chunkBytes)
	for _, name := range names {
		f, err := os.Open(name)
		for err == nil {
			var n int
			if n, err = f.Read(buf[8:]); err == nil {
				binary.LittleEndian.PutUint32(buf, uint32(n))
				binary.LittleEndian.PutUint32(buf[4:], crc32.Checksum(buf[8:8+n], castagnoli))
				_, err = to.Write(buf[:8+n])
			}
		}
		f.Close()
		if err != io.EOF {
			return err
		}
	}
	return nil
}

func receiveChunks(to io.Writer, from io.Reader) (bytes int64, err error) {
	head := make([]byte, 8)
	buf := make([]byte, chunkBytes)
	for {
		if _, err := io.ReadFull(from, head); err == io.EOF {
			return bytes, nil
		} else if err != nil {
			return bytes, err
		}
		chunk := buf[:min(binary.LittleEndian.Uint32(head), chunkBytes)]
		if _, err := io.ReadFull(from, chunk); err != nil {
			return bytes, err
		}
		if crc32.Checksum(chunk, castagnoli) != binary.LittleEndian.Uint32(head[4:]) {
			return bytes, errors.New("a piece of the copy has a wrong checksum")
		}
		if _, err := to.Write(chunk); err != nil {
			return bytes, err
		}
		bytes += int64(len(chunk))
	}
}
