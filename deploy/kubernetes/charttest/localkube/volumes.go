package localkube

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"

	core "k8s.io/api/core/v1"
)

// files maps relative paths to contents.
type files map[string][]byte

// write atomically replaces each file that has changed.
func (f files) write(dir string) error {
	for name, data := range f {
		path := filepath.Join(dir, name)
		if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, data) {
			continue
		}
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path+"~", data, 0o644), os.Rename(path+"~", path)); err != nil {
			return err
		}
	}
	return nil
}

// startProvisioner creates a volume for each claim. The controller manager binds them.
func startProvisioner(c *Cluster) {
	claims := watch[core.PersistentVolumeClaim](c, coreAPI+"persistentvolumeclaims")
	c.reconcile("provisioner", func() (err error) {
		for _, claim := range claims.all() {
			if claim.Spec.VolumeName != "" {
				continue
			}
			err = errors.Join(err, c.call("POST", "/api/v1/persistentvolumes", object{"metadata": object{"name": claim.UID}, "spec": object{
				"accessModes": claim.Spec.AccessModes, "capacity": claim.Spec.Resources.Requests, "storageClassName": claim.Spec.StorageClassName,
				"claimRef": core.ObjectReference{Namespace: claim.Namespace, Name: claim.Name, UID: claim.UID},
				"hostPath": object{"path": c.path("volumes", string(claim.UID))},
			}}, nil))
		}
		return err
	})
}

// prepareVolumes creates the pod's volumes. It fails while one of their sources is missing.
func (p *pod) prepareVolumes() error {
	for _, volume := range p.spec.Volumes {
		dir := p.path("volumes", string(p.meta.UID), volume.Name)
		if source := volume.PersistentVolumeClaim; source != nil {
			var claim core.PersistentVolumeClaim
			if err := p.call("GET", coreAPI+"persistentvolumeclaims/"+source.ClaimName, nil, &claim); err != nil {
				return err
			}
			dir = p.path("volumes", claim.Spec.VolumeName)
		}
		p.volumes[volume.Name] = dir
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chown(dir, 0, int(*p.spec.SecurityContext.FSGroup)), os.Chmod(dir, 0o775)); err != nil {
			return err
		}
	}
	return p.refreshVolumes()
}

func (p *pod) refreshVolumes() error {
	for _, volume := range p.spec.Volumes {
		for _, source := range projections(volume) {
			contents, err := p.project(source)
			if err := errors.Join(err, contents.write(p.volumes[volume.Name])); err != nil {
				return err
			}
		}
	}
	return nil
}

func projections(v core.Volume) []core.VolumeProjection {
	switch {
	case v.Projected != nil:
		return v.Projected.Sources
	case v.Secret != nil:
		name := core.LocalObjectReference{Name: v.Secret.SecretName}
		return []core.VolumeProjection{{Secret: &core.SecretProjection{LocalObjectReference: name}}}
	case v.ConfigMap != nil:
		return []core.VolumeProjection{{ConfigMap: &core.ConfigMapProjection{LocalObjectReference: v.ConfigMap.LocalObjectReference}}}
	}
	return nil
}

func (p *pod) project(source core.VolumeProjection) (files, error) {
	contents := files{}
	switch {
	case source.Secret != nil:
		secret := p.secrets.all()[source.Secret.Name]
		if secret == nil {
			return nil, fmt.Errorf("waiting for Secret %s", source.Secret.Name)
		}
		maps.Copy(contents, secret.Data)
	case source.ConfigMap != nil:
		config := p.configMaps.all()[source.ConfigMap.Name]
		if config == nil {
			return nil, fmt.Errorf("waiting for ConfigMap %s", source.ConfigMap.Name)
		}
		for name, text := range config.Data {
			contents[name] = []byte(text)
		}
	case source.DownwardAPI != nil:
		for _, item := range source.DownwardAPI.Items {
			contents[item.Path] = []byte(p.field(item.FieldRef))
		}
	case source.ServiceAccountToken != nil:
		spec := object{"boundObjectRef": object{"apiVersion": "v1", "kind": "Pod", "name": p.meta.Name, "uid": p.meta.UID}}
		if audience := source.ServiceAccountToken.Audience; audience != "" {
			spec["audiences"] = []string{audience}
		}
		var response struct{ Status struct{ Token string } }
		if err := p.call("POST", coreAPI+"serviceaccounts/"+p.spec.ServiceAccountName+"/token", object{"spec": spec}, &response); err != nil {
			return nil, err
		}
		contents[source.ServiceAccountToken.Path] = []byte(response.Status.Token)
	}
	return contents, nil
}
