package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"

	"example.com/kvstore/service"
)

// serviceMain is a service to compare with 'kvctl serve'. Once it is ready, it prints what its status says about its
// settings, in the form of kvctl's log.
func serviceMain() {
	o := new(service.Options)
	o.Node.Logger = slog.New(slog.DiscardHandler)
	err := service.Run(context.Background(), o, func(ctx context.Context, s *service.Service) (http.Handler, error) {
		status, err := s.DB.Status(ctx)
		if err != nil {
			return nil, err
		}
		for _, p := range status.Problems {
			if p.Condition == "options" {
				fmt.Fprintln(os.Stderr, "WARN", p.Advice)
			}
		}
		fmt.Fprintln(os.Stderr, "INFO msg=ready")
		return nil, nil
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
